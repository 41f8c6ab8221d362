// Makes a report's timeline interactive: zooming, panning, selection, tooltips, and the position in the URL.
// timeline_layout.js describes the `view` that these functions receive.
"use strict";
((page) => {
  const {
    COMPLETION_TYPES, clientOf, createTimelineView, drawTimeline, formatTermSuffix, highestTermAt, layOutRows,
    onColourSchemeChange, operationEnd, operationToXRange, operationsInView, passesFilters, readCssTheme,
    scheduleRedraw, violationTime, xToTime,
  } = page;
  const URL_PREFIX = "#time&";
  const URL_UPDATE_DELAY_MS = 150;
  const MIN_VISIBLE_MICROSECONDS = 200;
  const MAX_POINTER_DISTANCE_PX = 5;
  const NO_FILTERS = { node: "", client: "" };

  /* The URL fragment stores the visible range, the filters and the selection, so that users can share a link. */
  function scheduleUrlUpdate(view) {
    clearTimeout(view.urlTimer);
    view.urlTimer = setTimeout(() => {
      const key = view.keyFilter < 0 ? "" : view.data.keys[view.keyFilter];
      const params = new URLSearchParams({ from: Math.round(view.from), to: Math.round(view.to) });
      if (key !== undefined) params.set("key", key);
      for (const [name, value] of Object.entries(view.filters)) {
        if (value) params.set(name, name === "node" ? view.data.nodes[value] : value);
      }
      if (view.selectedOp >= 0) params.set("event", view.operations.index[view.selectedOp]);
      history.replaceState(null, "", `${URL_PREFIX}${params}`);
    }, URL_UPDATE_DELAY_MS);
  }

  function restoreViewFromUrl(view) {
    if (!location.hash.startsWith(URL_PREFIX)) return;
    const params = new URLSearchParams(location.hash.slice(URL_PREFIX.length));
    const [from, to, eventIndex] = ["from", "to", "event"].map((name) => Number.parseFloat(params.get(name)));
    const key = params.get("key");
    if (key === "" || view.data.keys.includes(key)) setKeyFilter(view, view.data.keys.indexOf(key));
    selectOperation(view, view.operations.index.indexOf(eventIndex));
    const node = view.data.nodes.indexOf(params.get("node"));
    const client = listClients(view).find((name) => name === params.get("client")) ?? "";
    setFilters(view, { node: node < 0 ? "" : String(node), client });
    if (from < to) showTimeRange(view, from, to);
    document.getElementById("time")?.scrollIntoView();
  }

  function showTimeRange(view, from, to) {
    const maxDuration = view.runEnd * 1.02;
    const duration = Math.min(Math.max(to - from, MIN_VISIBLE_MICROSECONDS), maxDuration);
    view.from = Math.min(Math.max(from, -maxDuration * 0.01), maxDuration - duration);
    view.to = view.from + duration;
    hideTooltip(view);
    scheduleUrlUpdate(view);
    scheduleRedraw(view);
  }

  /* Zooming keeps the selected operation or the violation in place if it is visible, and otherwise the centre. */
  function defaultZoomAnchor(view) {
    const time = view.selectedOp >= 0 ? view.operations.start[view.selectedOp] : violationTime(view) ?? -1;
    return time >= view.from && time <= view.to ? time : (view.from + view.to) / 2;
  }

  function zoomTimeline(view, factor, anchorX) {
    const anchor = anchorX === undefined ? defaultZoomAnchor(view) : xToTime(view, anchorX);
    showTimeRange(view, anchor - (anchor - view.from) * factor, anchor + (view.to - anchor) * factor);
  }

  function panTimeline(view, fractionOfView) {
    const shift = (view.to - view.from) * fractionOfView;
    showTimeRange(view, view.from + shift, view.to + shift);
  }

  function showSelectionDetails(view, text) {
    view.selectionDetails.textContent = text.replaceAll("\n", " · ");
  }

  function selectOperation(view, op) {
    if (op === undefined || op < 0) return;
    if (!passesFilters(view, op)) setFilters(view, NO_FILTERS);
    if (!passesFilters(view, op)) setKeyFilter(view, view.operations.key[op]);
    view.selectedOp = op;
    const start = view.operations.start[op];
    const end = Math.min(operationEnd(view, op), start + 4 * (view.to - view.from));
    if (start < view.from || end > view.to) {
      const duration = Math.max(view.to - view.from, (end - start) * 1.6);
      showTimeRange(view, (start + end) / 2 - duration * 0.6, (start + end) / 2 + duration * 0.4);
    }
    showSelectionDetails(view, describeOperation(view, op));
    scheduleUrlUpdate(view);
    scheduleRedraw(view);
  }

  function setKeyFilter(view, keyIndex) {
    view.keyFilter = keyIndex;
    const dropdown = view.root.querySelector("select[data-do=key]");
    if (dropdown) dropdown.value = String(keyIndex);
    layOutRows(view);
    scheduleUrlUpdate(view);
    scheduleRedraw(view);
  }

  function setFilters(view, filters) {
    for (const [name, value] of Object.entries(filters)) {
      view.filters[name] = value;
      const dropdown = view.root.querySelector(`select[data-do=${name}]`);
      if (dropdown) dropdown.value = value;
    }
    const showsOnlyNodes = view.keyFilter === view.data.keys.length;
    setKeyFilter(view, showsOnlyNodes && Object.values(filters).some(Boolean) ? -1 : view.keyFilter);
  }

  function listClients(view) {
    const names = new Set(view.operations.worker.map((_, op) => clientOf(view, op)));
    return [...names].sort((a, b) => a.localeCompare(b, undefined, { numeric: true }));
  }

  /* Cycles through the operations of the counterexample. If the run has no counterexample, this steps through all
     shown operations, starting at the time when an invariant broke. `direction` is 1 or -1. */
  function selectAdjacentOperation(view, direction) {
    const { coreOps, brokenInvariant } = view.data;
    if (coreOps.length) {
      const position = coreOps.indexOf(view.selectedOp);
      selectOperation(view, coreOps[(position + direction + coreOps.length) % coreOps.length]);
      return;
    }
    if (view.keyFilter === view.data.keys.length) setKeyFilter(view, -1);
    let op = view.selectedOp + direction;
    if (view.selectedOp < 0) {
      const origin = brokenInvariant ? brokenInvariant.at : view.to;
      op = view.operations.start.findLastIndex((start) => start <= origin);
    }
    while (op >= 0 && op < view.operationCount && !passesFilters(view, op)) op += direction;
    if (op < view.operationCount) selectOperation(view, op);
  }

  function jumpToViolation(view) {
    const { brokenInvariant, impossibleOp, initialView: [from, to] } = view.data;
    if (impossibleOp >= 0) {
      setFilters(view, NO_FILTERS);
      setKeyFilter(view, view.data.violationKey);
      showTimeRange(view, from, to);
      selectOperation(view, impossibleOp);
    } else if (brokenInvariant) {
      showTimeRange(view, from, to + (to - from) * 0.02);
      showSelectionDetails(view, `${brokenInvariant.message}\nbroken at ${formatSeconds(brokenInvariant.at)}`);
    }
  }

  const BUTTON_ACTIONS = {
    first: jumpToViolation,
    whole: (view) => showTimeRange(view, 0, view.runEnd),
    in: (view) => zoomTimeline(view, 0.6),
    out: (view) => zoomTimeline(view, 1 / 0.6),
    left: (view) => panTimeline(view, -0.3),
    right: (view) => panTimeline(view, 0.3),
  };

  const KEY_ACTIONS = {
    ArrowLeft: BUTTON_ACTIONS.left,
    ArrowRight: BUTTON_ACTIONS.right,
    ArrowUp: BUTTON_ACTIONS.in,
    ArrowDown: BUTTON_ACTIONS.out,
    "+": BUTTON_ACTIONS.in,
    "=": BUTTON_ACTIONS.in,
    "-": BUTTON_ACTIONS.out,
    0: BUTTON_ACTIONS.whole,
    Home: BUTTON_ACTIONS.whole,
    f: jumpToViolation,
    Enter: jumpToViolation,
    n: (view) => selectAdjacentOperation(view, 1),
    p: (view) => selectAdjacentOperation(view, -1),
    Escape: hideTooltip,
  };

  const COMPLETION_LABELS = {
    ok: "ok",
    fail: "failed: it did not happen",
    info: "unknown: it may take effect at any later time",
  };

  function formatSeconds(microseconds) {
    return `${(microseconds / 1e6).toFixed(4)} s`;
  }

  function formatInterval({ start, end }) {
    return `${formatSeconds(start)} to ${end === null ? "the end" : formatSeconds(end)}`;
  }

  function formatOperationTimes(start, duration) {
    if (duration < 0) return `${formatSeconds(start)}, no response`;
    return `${formatInterval({ start, end: start + duration })}, ${(duration / 1000).toFixed(2)} ms`;
  }

  function describeOperation(view, op) {
    const { operations, data } = view;
    const completion = COMPLETION_LABELS[COMPLETION_TYPES[operations.type[op]]];
    const client = operations.worker[op] >= 0 ? `${clientOf(view, op)} as ` : "";
    const lines = [
      `${operations.label[op]}   (key ${data.keys[operations.key[op]]})`,
      `${client}process ${operations.process[op]}, event ${operations.index[op]}: ${completion}`,
      formatOperationTimes(operations.start[op], operations.duration[op]),
      data.tooltips[operations.tooltip[op]],
    ];
    if (op === data.impossibleOp) lines.unshift("The first impossible operation");
    return lines.filter(Boolean).join("\n");
  }

  function describeFault(fault) {
    const effect = fault.tookEffect ? "took effect" : "no evidence that it took effect";
    const recovery = fault.recovered ? "recovered" : "no evidence that it recovered";
    return `${fault.id}: ${fault.description}\n${fault.targets}\n${formatInterval(fault)}\n${effect}, ${recovery}`;
  }

  function describeLeadership(view, leadership, time) {
    const lines = [`${leadership.node} acted as leader${formatTermSuffix(view, leadership)}`];
    lines.push(formatInterval(leadership));
    if (highestTermAt(view, leadership.node, time) > leadership.term) {
      lines.push("another leader had been elected by then");
    }
    return lines.join("\n");
  }

  const intervalContains = ({ start, end }, time) => start <= time && (end === null || end >= time);
  const findRowAtY = (rows, y) => rows.find((row) => y >= row.y && y < row.y + row.height);

  function faultRowTooltip(view, row, time) {
    const faultsInRow = view.data.faults.filter((fault) => view.rowByFault.get(fault) === row.faultRow);
    const activeFault = faultsInRow.find((fault) => intervalContains(fault, time));
    return activeFault ? describeFault(activeFault) : "";
  }

  function leaderRowTooltip(view, row, time) {
    const leader = page.leadersOfRole(view, row.role).find((interval) => intervalContains(interval, time));
    if (!leader) return "";
    return `${leader.node} was elected${formatTermSuffix(view, leader)} at ${formatSeconds(leader.start)}`;
  }

  function nodeRowTooltip(view, row, time) {
    const isUnderPointer = (interval) => interval.node === row.node && intervalContains(interval, time);
    const outage = view.data.outages.find(isUnderPointer);
    const states = { kill: "was down", pause: "was paused", exit: "exited by itself" };
    if (outage) return `${outage.node} ${states[outage.family]}\n${formatInterval(outage)}`;
    const leadership = view.data.leaderships.find(isUnderPointer);
    return leadership ? describeLeadership(view, leadership, time) : "";
  }

  const ROW_TOOLTIPS = { faults: faultRowTooltip, leader: leaderRowTooltip, node: nodeRowTooltip };

  /* Returns the operation nearest to the pointer, or -1. An operation of the counterexample wins a tie. */
  function findOperationAtPoint(view, x, y) {
    const lane = findRowAtY(view.lanes, y);
    if (!lane) return -1;
    let nearestOp = -1;
    let nearestDistance = MAX_POINTER_DISTANCE_PX;
    for (const op of operationsInView(view, lane)) {
      const [left, right] = operationToXRange(view, op);
      const distance = Math.max(0, left - x, x - right);
      if (distance < nearestDistance || (distance === nearestDistance && view.core.has(op))) {
        nearestOp = op;
        nearestDistance = distance;
      }
    }
    return nearestOp;
  }

  function tooltipTextAtPoint(view, x, y) {
    if (x < view.gutter) return "";
    const op = findOperationAtPoint(view, x, y);
    if (op >= 0) return describeOperation(view, op);
    const row = findRowAtY(view.rows, y);
    return row ? ROW_TOOLTIPS[row.kind](view, row, xToTime(view, x)) : "";
  }

  function hideTooltip(view) {
    view.tooltip.hidden = true;
  }

  function updateTooltip(view, event) {
    const { tooltip } = view;
    const text = tooltipTextAtPoint(view, event.offsetX, event.offsetY);
    tooltip.hidden = !text;
    if (!text) return;
    tooltip.textContent = text;
    const left = Math.min(event.offsetX + 14, view.width - tooltip.offsetWidth - 8);
    const topIfBelow = event.offsetY + 18;
    const topIfAbove = event.offsetY - tooltip.offsetHeight - 10;
    const scrollBox = view.canvas.parentElement;
    const fitsBelow = topIfBelow + tooltip.offsetHeight <= scrollBox.scrollTop + scrollBox.clientHeight;
    const fitsAbove = topIfAbove > scrollBox.scrollTop;
    tooltip.style.left = `${Math.max(4, left)}px`;
    tooltip.style.top = `${!fitsBelow && fitsAbove ? topIfAbove : topIfBelow}px`;
  }

  function addPointerListeners(view) {
    const { canvas } = view;
    let drag = null;
    canvas.addEventListener("pointerdown", (event) => {
      drag = { x: event.offsetX, from: view.from, to: view.to, hasMoved: false };
      canvas.setPointerCapture(event.pointerId);
      canvas.classList.add("moving");
    });
    canvas.addEventListener("pointermove", (event) => {
      if (!drag) {
        updateTooltip(view, event);
        return;
      }
      const shift = (drag.x - event.offsetX) / (view.width - view.gutter) * (drag.to - drag.from);
      drag.hasMoved ||= Math.abs(drag.x - event.offsetX) > 3;
      showTimeRange(view, drag.from + shift, drag.to + shift);
    });
    canvas.addEventListener("pointerup", (event) => {
      if (drag && !drag.hasMoved) selectOperation(view, findOperationAtPoint(view, event.offsetX, event.offsetY));
      drag = null;
      canvas.classList.remove("moving");
    });
    canvas.addEventListener("pointercancel", () => { drag = null; });
    canvas.addEventListener("pointerleave", () => hideTooltip(view));
    canvas.addEventListener("dblclick", (event) => zoomTimeline(view, 0.4, event.offsetX));
  }

  /* The vertical wheel zooms only while Ctrl is held or the timeline has the focus. Otherwise it scrolls the page. */
  function addWheelListener(view) {
    view.canvas.addEventListener("wheel", (event) => {
      if (Math.abs(event.deltaX) > Math.abs(event.deltaY)) {
        event.preventDefault();
        panTimeline(view, event.deltaX / view.width);
      } else if (event.ctrlKey || event.metaKey || document.activeElement === view.canvas) {
        event.preventDefault();
        zoomTimeline(view, Math.exp(Math.max(-60, Math.min(60, event.deltaY)) * 0.005), event.offsetX);
      }
    }, { passive: false });
  }

  function addKeyboardListener(view) {
    view.canvas.addEventListener("keydown", (event) => {
      const action = KEY_ACTIONS[event.key];
      if (!action || event.ctrlKey || event.metaKey || event.altKey) return;
      event.preventDefault();
      action(view);
    });
  }

  function addOverviewListeners(view) {
    const canvas = view.overviewCanvas;

    function centreViewOnPointer(event) {
      const halfDuration = (view.to - view.from) / 2;
      const time = (event.offsetX - view.gutter) / (canvas.clientWidth - view.gutter) * view.runEnd;
      showTimeRange(view, time - halfDuration, time + halfDuration);
    }

    canvas.addEventListener("pointerdown", (event) => {
      canvas.setPointerCapture(event.pointerId);
      centreViewOnPointer(event);
    });
    canvas.addEventListener("pointermove", (event) => {
      if (event.buttons) centreViewOnPointer(event);
    });
  }

  /* Labels the button that jumps to the violation, or hides the button if the run has no violation to jump to. */
  function setUpViolationButton(view) {
    const button = view.root.querySelector("button[data-do=first]");
    if (!button) return;
    const keyHint = view.root.querySelector(".keys-first");
    button.hidden = violationTime(view) === null;
    keyHint.hidden = button.hidden;
    if (view.data.impossibleOp < 0 && view.data.brokenInvariant) {
      button.textContent = "Where it broke";
      keyHint.textContent = ", F: where it broke, N and P: next and previous operation";
    }
  }

  function setUpKeyDropdown(view) {
    const dropdown = view.root.querySelector("select[data-do=key]");
    if (!dropdown) return;
    if (view.data.brokenInvariant) dropdown.append(new Option("none, only the nodes", String(view.data.keys.length)));
    dropdown.append(new Option("all keys, one lane per client", "-1"));
    const keys = [...view.data.keys.entries()];
    keys.sort(([, a], [, b]) => a.localeCompare(b, undefined, { numeric: true }));
    for (const [keyIndex, key] of keys) {
      dropdown.append(new Option(keyIndex === view.data.violationKey ? `${key} (violation)` : key, String(keyIndex)));
    }
    dropdown.value = String(view.keyFilter);
    dropdown.addEventListener("change", () => setKeyFilter(view, Number(dropdown.value)));
  }

  /* `choices` are pairs of a label and a value. */
  function setUpFilterDropdown(view, name, choices) {
    const dropdown = view.root.querySelector(`select[data-do=${name}]`);
    if (!dropdown) return;
    dropdown.parentElement.hidden = choices.length < 2;
    dropdown.append(...[["all", ""], ...choices].map(([label, value]) => new Option(label, value)));
    dropdown.addEventListener("change", () => setFilters(view, { [name]: dropdown.value }));
  }

  function setUpToolbar(view) {
    for (const button of view.root.querySelectorAll("button[data-do]")) {
      button.addEventListener("click", () => BUTTON_ACTIONS[button.dataset.do](view));
    }
    setUpViolationButton(view);
    setUpKeyDropdown(view);
    const askedNodes = new Set(view.operations.node);
    const nodes = view.data.nodes.map((node, index) => [node, index]).filter(([, index]) => askedNodes.has(index));
    setUpFilterDropdown(view, "node", nodes);
    setUpFilterDropdown(view, "client", listClients(view).map((name) => [name.replace("client ", ""), name]));
  }

  function linkCounterexampleTableToTimeline(view) {
    for (const row of document.querySelectorAll("tr[data-index]")) {
      const selectRowOperation = () => selectOperation(view, view.operations.index.indexOf(Number(row.dataset.index)));
      row.addEventListener("click", selectRowOperation);
      row.addEventListener("keydown", (event) => {
        if (event.key === "Enter") selectRowOperation();
      });
    }
  }

  function addOmittedOperationsLegend(view) {
    const item = document.createElement("li");
    const count = view.operationCount.toLocaleString("en");
    item.textContent = `the ${count} nearest operations are drawn one by one; columns stand for the others`;
    view.root.querySelector(".legend").append(item);
  }

  function hideUnusedLegendItems(view) {
    const { faults, outages, leaderships } = view.data;
    const items = [...view.root.querySelectorAll(".legend li[data-family]")];
    const legendFamilies = new Set(items.map((item) => item.dataset.family));
    const used = new Set([...faults, ...outages].map(({ family }) => (legendFamilies.has(family) ? family : "other")));
    if (leaderships.some(({ node, end, term }) => highestTermAt(view, node, end ?? Infinity) > term)) {
      used.add("deposed");
    }
    for (const item of items) item.hidden = !used.has(item.dataset.family);
  }

  function startTimeline(json) {
    if (!json) return;
    const view = createTimelineView(JSON.parse(json));
    addPointerListeners(view);
    addWheelListener(view);
    addKeyboardListener(view);
    addOverviewListeners(view);
    setUpToolbar(view);
    linkCounterexampleTableToTimeline(view);
    new ResizeObserver(() => scheduleRedraw(view)).observe(view.canvas.parentElement);
    onColourSchemeChange(() => {
      view.theme = readCssTheme();
      scheduleRedraw(view);
    });
    hideUnusedLegendItems(view);
    if (!view.data.hasAllOps) addOmittedOperationsLegend(view);
    drawTimeline(view);
    restoreViewFromUrl(view);
    addEventListener("hashchange", () => restoreViewFromUrl(view));
  }

  page.startTimeline = startTimeline;
})(window.Splitbrain);
