// Draws a list of steps as a sequence diagram: time runs downwards, and each node has a lifeline that shows its state.
"use strict";
((page) => {
  const { createArrowheadMarker, createElement, createSvgElement, deliveredArrows, unreachablePeers } = page;
  const ROW_HEIGHT = 28;
  const MIN_LANE_WIDTH = 36;
  // Longer names are written vertically, because wide lanes would leave no room for the text of the steps.
  const MAX_HORIZONTAL_NAME_LENGTH = 7;
  const formatSeconds = (nanoseconds) => `${(nanoseconds / 1e9).toFixed(3)} s`;

  /* If two Raft nodes both act as leader, the one with the lower term is deposed but does not know it yet. */
  function displayedRole(step, node) {
    const hasNewerLeader = step.nodes.some((other) => other.role === "leader" && other.term > node.term);
    return node.role === "leader" && hasNewerLeader ? "deposed" : node.role;
  }

  function createLifelines(step, xByNode, width) {
    const svg = createSvgElement("svg", { width, "aria-hidden": "true" });
    for (const node of step.nodes) {
      const x = xByNode.get(node.id);
      const partitionClass = unreachablePeers(step, node.id).length ? "partitioned" : "";
      const className = `lifeline ${displayedRole(step, node)} ${node.state} ${partitionClass}`;
      svg.append(createSvgElement("line", { class: className, x1: x, x2: x, y1: 0, y2: "100%" }));
    }
    for (const { source, target } of deliveredArrows(step)) {
      if (!xByNode.has(source) || !xByNode.has(target)) continue;
      const ends = { x1: xByNode.get(source), x2: xByNode.get(target), y1: 6, y2: ROW_HEIGHT - 5 };
      svg.append(createSvgElement("line", { class: "line", ...ends, "marker-end": "url(#lane-tip)" }));
    }
    if (xByNode.has(step.node)) {
      svg.append(createSvgElement("circle", { class: "dot", cx: xByNode.get(step.node), cy: ROW_HEIGHT / 2, r: 5 }));
    }
    return createElement("span", "tracks", svg);
  }

  function createHeaderRow(nodeIds, laneWidth, hasLongNames) {
    const markerHolder = createSvgElement("svg", { width: 0, height: 0, "aria-hidden": "true" });
    markerHolder.append(createArrowheadMarker("lane-tip", "auto"));
    const names = nodeIds.map((id) => createElement("span", hasLongNames ? "vertical" : "", id));
    const header = createElement("div", "head", createElement("span", "", markerHolder), ...names);
    header.style.gridTemplateColumns = `var(--time) repeat(${nodeIds.length}, ${laneWidth}px)`;
    return header;
  }

  function hideUnusedLegendItems(container) {
    for (const item of container.parentElement.nextElementSibling.children) {
      item.hidden = !container.querySelector(`.lifeline.${item.dataset.state}`);
    }
  }

  /* `onStepClick` receives the index of the clicked step. If `onStepClick` is null, the rows are not clickable. */
  function drawSequenceDiagram(steps, container, onStepClick) {
    const nodeIds = steps[0].nodes.map((node) => node.id);
    const longestName = Math.max(0, ...nodeIds.map((id) => id.length));
    const hasLongNames = longestName > MAX_HORIZONTAL_NAME_LENGTH;
    const laneWidth = hasLongNames ? MIN_LANE_WIDTH : Math.max(MIN_LANE_WIDTH, 8 * longestName + 8);
    const xByNode = new Map(nodeIds.map((id, column) => [id, (column + 0.5) * laneWidth]));
    const width = nodeIds.length * laneWidth;
    const rows = steps.map((step, stepIndex) => {
      const row = createElement(
        onStepClick ? "button" : "div",
        `step ${step.kind}`,
        createElement("time", "", formatSeconds(step.atNs)),
        createLifelines(step, xByNode, width),
        createElement("span", "text", ...page.renderStepText(step)),
      );
      if (onStepClick) {
        row.type = "button";
        row.addEventListener("click", () => onStepClick(stepIndex));
      }
      return row;
    });
    container.style.setProperty("--lanes", `${width}px`);
    container.replaceChildren(createHeaderRow(nodeIds, laneWidth, hasLongNames), ...rows);
    hideUnusedLegendItems(container);
  }

  page.drawSequenceDiagram = drawSequenceDiagram;
})(window.Splitbrain);
