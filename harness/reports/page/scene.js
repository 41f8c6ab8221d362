// Draws the cluster at one step of a run: each node with its role and its log, and the messages between the nodes.
// A step is a `VisualiserStep` of animation/steps.py.
"use strict";
((page) => {
  const ROW_HEIGHT = 58;
  const SVG_NAMESPACE = "http://www.w3.org/2000/svg";

  function createElement(tag, className, ...children) {
    const element = document.createElement(tag);
    if (className) element.className = className;
    element.append(...children);
    return element;
  }

  /* Returns the nodes for a step's text, like `_render_code_spans` in templates.py. A log line stays as it is. */
  function renderStepText(step) {
    if (step.kind === "log") return [step.text];
    const parts = step.text.split(/(?<![^\s(])`([^`]+)`(?!\w)/);
    return parts.map((part, index) => (index % 2 ? createElement("code", "", part) : part));
  }

  function createSvgElement(tag, attributes, text) {
    const element = document.createElementNS(SVG_NAMESPACE, tag);
    for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
    if (text) element.textContent = text;
    return element;
  }

  function createArrowheadMarker(id, orient) {
    const marker = createSvgElement("marker", {
      id, viewBox: "0 0 8 8", refX: 7, refY: 4, markerWidth: 6, markerHeight: 6, orient,
    });
    marker.append(createSvgElement("path", { d: "M 0 0 L 8 4 L 0 8 z", fill: "context-stroke" }));
    return marker;
  }

  /* Only the built-in Raft store reports terms and log entries. Any other store is a black box. */
  const isBlackBoxStore = (step) => step.nodes.every((node) => !node.term);

  /* Returns the ids of the nodes that a partition separates from this node in at least one direction. */
  function unreachablePeers(step, id) {
    const isBlocked = (peer) => step.blockedLinks.some((link) => link.includes(id) && link.includes(peer));
    return step.nodes.map((node) => node.id).filter((peer) => peer !== id && isBlocked(peer));
  }

  /* Returns the step's message arrows, except for those that would cross a blocked link. */
  function deliveredArrows(step) {
    return step.arrows.filter(({ source, target }) =>
      !step.blockedLinks.some(([from, to]) => from === source && to === target));
  }

  /* Returns whether the step is about this log index, and the nodes have entries of different terms there. */
  function isConflictingIndex(step, index) {
    const entries = step.nodes.flatMap((node) => node.entries.filter((entry) => entry.index === index));
    return index === step.focusIndex && new Set(entries.map((entry) => entry.term)).size > 1;
  }

  function createEntryCell(entry, isConflicting) {
    const cell = createElement("span", "cell", String(entry.term), createElement("small", "", String(entry.index)));
    cell.classList.toggle("final", entry.isCommitted);
    cell.classList.toggle("conflict", isConflicting);
    cell.title = `entry ${entry.index} of term ${entry.term}`;
    if (entry.label) cell.title += `: ${entry.label}`;
    if (entry.isCommitted) cell.title += ", committed";
    return cell;
  }

  /* Missing entries get empty cells, so that the same index lines up across nodes. For a black-box store, the node's
     latest line of log output takes the place of the Raft log. */
  function createLogView(node, step, firstIndex, lastIndex) {
    if (isBlackBoxStore(step)) return createElement("span", "log-line", node.lastLogLine);
    const cells = createElement("span", "cells");
    if (!node.entries.length && node.lastIndex) {
      cells.append(createElement("span", "ends", `the log ends at entry ${node.lastIndex}`));
      return cells;
    }
    const entriesByIndex = new Map(node.entries.map((entry) => [entry.index, entry]));
    for (let index = firstIndex; index <= lastIndex; index += 1) {
      const entry = entriesByIndex.get(index);
      if (entry) cells.append(createEntryCell(entry, isConflictingIndex(step, index)));
      else cells.append(createElement("span", "cell none"));
    }
    return cells;
  }

  function describeBlackBoxNode(node, step) {
    const role = { leader: "leader", deposed: "deposed leader" }[node.role];
    const peers = unreachablePeers(step, node.id);
    return [node.state || role, peers.length ? `cut off from ${peers.join(" ")}` : ""].filter(Boolean).join(", ");
  }

  function describeNodeStatus(node, step) {
    if (isBlackBoxStore(step)) return describeBlackBoxNode(node, step);
    if (node.state || !node.term) return node.state;
    if (!node.isVoter) return `${node.role}, without a vote`;
    const status = node.role === "follower" && node.leader ? `follows ${node.leader}` : node.role;
    return node.votedFor && node.role !== "leader" ? `${status}, voted for ${node.votedFor}` : status;
  }

  function createNodeRow(node, step, firstIndex, lastIndex) {
    const name = createElement("b", "", node.id);
    const status = createElement("span", "", describeNodeStatus(node, step));
    status.title = status.textContent;
    const heading = createElement("span", "node-heading", name, node.term ? ` term ${node.term}` : "", status);
    const log = createLogView(node, step, firstIndex, lastIndex);
    const row = createElement("div", `actor ${node.role} ${node.state}`, heading, log);
    row.classList.toggle("active", node.id === step.node);
    return row;
  }

  /* Draws the messages and the blocked links as curves to the left of the node rows. */
  function createLinkDiagram(step) {
    const yByNode = new Map(step.nodes.map((node, row) => [node.id, row * ROW_HEIGHT + ROW_HEIGHT / 2]));
    // A black-box store has no message labels, so its diagram can be narrower.
    const width = isBlackBoxStore(step) ? 84 : 150;
    const height = step.nodes.length * ROW_HEIGHT;
    const svg = createSvgElement("svg", { class: "links", width, height, "aria-hidden": "true" });
    svg.append(createArrowheadMarker("tip", "auto-start-reverse"));

    function appendCurve(source, target, attributes) {
      if (!yByNode.has(source) || !yByNode.has(target)) return;
      const x = width - 22;
      const fromY = yByNode.get(source);
      const toY = yByNode.get(target);
      const controlX = x - (20 + Math.abs(fromY - toY) / ROW_HEIGHT * 20) * width / 150;
      const d = `M ${x} ${fromY} C ${controlX} ${fromY}, ${controlX} ${toY}, ${x} ${toY}`;
      svg.append(createSvgElement("path", { ...attributes, d }));
    }

    const drawnPairs = new Set();
    for (const [source, target] of step.blockedLinks) {
      const pair = [source, target].sort().join(" ");
      if (!drawnPairs.has(pair)) appendCurve(source, target, { class: "cut" });
      drawnPairs.add(pair);
    }
    for (const { source, target } of deliveredArrows(step)) {
      appendCurve(source, target, { class: "line", "marker-end": "url(#tip)" });
    }
    for (const y of yByNode.values()) svg.append(createSvgElement("circle", { cx: width - 14, cy: y, r: 7 }));
    if (step.arrows.length) svg.append(createSvgElement("text", { x: 0, y: 12 }, step.arrows[0].label));
    return svg;
  }

  function drawClusterState(step, container) {
    const indexes = step.nodes.flatMap((node) => node.entries.map((entry) => entry.index));
    const rows = step.nodes.map((node) => createNodeRow(node, step, Math.min(...indexes), Math.max(...indexes)));
    container.style.setProperty("--name-length", Math.max(0, ...step.nodes.map((node) => node.id.length)));
    container.className = isBlackBoxStore(step) ? "plain" : "";
    container.replaceChildren(createLinkDiagram(step), ...rows);
  }

  Object.assign(page, {
    createArrowheadMarker, createElement, createSvgElement, deliveredArrows, drawClusterState, renderStepText,
    unreachablePeers,
  });
})(window.Splitbrain);
