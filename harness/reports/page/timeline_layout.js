// Holds the state of a report's timeline, and assigns faults to rows and operations to lanes.
//
// The data is a `TimelineData` of timeline.py, and all times are in microseconds. Operations are stored as columns, so
// `op` is always an index into these columns. The "core" is the set of operations that form the counterexample.
"use strict";
window.Splitbrain = {};
((page) => {
  // These sizes are in CSS pixels.
  const RULER_HEIGHT = 24;
  const SECTION_GAP = 8;
  const ROW_HEIGHT = 20;
  const THIN_LANE_HEIGHT = 13;
  const OVERVIEW_HEIGHT = 46;

  const MAX_FULL_HEIGHT_LANES = 24;
  const MAX_CORE_LANES = 12;
  const THEME_VARIABLES = [
    "ground", "surface", "raised", "ink", "soft", "faint", "line", "accent", "violation", "ok", "info", "fail", "mark",
    "partition", "kill", "pause", "other", "leader", "deposed", "sans", "mono",
  ];

  /* Returns the colours and fonts of base.css, because a canvas cannot use CSS variables directly. */
  function readCssTheme() {
    const style = getComputedStyle(document.documentElement);
    return Object.fromEntries(THEME_VARIABLES.map((name) => [name, style.getPropertyValue(`--${name}`).trim()]));
  }

  function onColourSchemeChange(listener) {
    window.matchMedia("(prefers-color-scheme: dark)").addEventListener("change", listener);
  }

  function createTimelineView(data) {
    const root = document.getElementById("timeline");
    const operationCount = data.operations.start.length;
    const view = {
      data,
      root,
      operations: data.operations,
      operationCount,
      core: new Set(data.coreOps),
      runEnd: Math.max(data.end, data.initialView[1]),
      canvas: root.querySelector("canvas.lanes"),
      overviewCanvas: root.querySelector("canvas.overview"),
      tooltip: root.querySelector(".tip"),
      selectionDetails: root.querySelector(".selection-details"),
      from: data.initialView[0],
      to: data.initialView[1],
      // An index into `data.keys`, or -1 for all keys, or the number of keys for none: a node's failure has no key.
      keyFilter: data.brokenInvariant ? data.keys.length : data.violationKey,
      // An index into `data.nodes`, and the name of a client. Both are text, and "" stands for all.
      filters: { node: "", client: "" },
      selectedOp: data.impossibleOp,
      rows: [],
      lanes: [],
      laneByOp: new Int32Array(operationCount),
      theme: readCssTheme(),
      pendingFrame: 0,
    };
    layOutRows(view);
    return view;
  }

  /* An operation without a recorded completion extends to the end of the run. */
  function operationEnd(view, op) {
    const duration = view.operations.duration[op];
    return duration < 0 ? view.runEnd : view.operations.start[op] + duration;
  }

  /* A client goes on as a new process after an unknown outcome. An imported history has only processes. */
  function clientOf(view, op) {
    const { worker, process } = view.operations;
    return worker[op] >= 0 ? `client ${worker[op]}` : `process ${process[op]}`;
  }

  function passesFilters(view, op) {
    const { operations, keyFilter, filters: { node, client } } = view;
    if (view.core.has(op)) return true;
    return (keyFilter < 0 || operations.key[op] === keyFilter)
      && (!node || operations.node[op] === Number(node))
      && (!client || clientOf(view, op) === client);
  }

  /* Puts each fault into the first row that is free at its start, and returns the number of rows. With few fault rows,
     the nodes and clients below them stay in sight. */
  function assignFaultRows(view) {
    const rowEnds = [];
    view.rowByFault = new Map();
    for (const fault of [...view.data.faults].sort((a, b) => a.start - b.start)) {
      const freeRow = rowEnds.findIndex((end) => end < fault.start);
      const row = freeRow < 0 ? rowEnds.length : freeRow;
      rowEnds[row] = fault.end ?? Infinity;
      view.rowByFault.set(fault, row);
    }
    return rowEnds.length;
  }

  /* All nodes of a store without roles have the role "". */
  const roleOf = (view, node) => view.data.roleByNode[node] ?? "";

  /* Each role has its own leaders and its own terms. */
  function leadersOfRole(view, role) {
    return view.data.currentLeaders.filter((leader) => roleOf(view, leader.node) === role);
  }

  /* From top to bottom, the timeline shows the faults, each role's leader and nodes, and the lanes of the clients. */
  function layOutRows(view) {
    const { data } = view;
    let y = RULER_HEIGHT + 4;
    view.rows = [];

    function appendRow(row) {
      view.rows.push({ ...row, y, height: ROW_HEIGHT });
      y += ROW_HEIGHT;
    }

    const faultRowCount = assignFaultRows(view);
    for (let faultRow = 0; faultRow < faultRowCount; faultRow += 1) {
      appendRow({ kind: "faults", faultRow, label: faultRow ? "" : "faults" });
    }
    const roles = new Set(data.nodes.map((node) => roleOf(view, node)));
    for (const role of roles.size ? roles : [""]) {
      if (leadersOfRole(view, role).length) {
        appendRow({ kind: "leader", role, label: role ? `leader of ${role}` : "leader" });
      }
      for (const node of data.nodes) {
        if (roleOf(view, node) === role) appendRow({ kind: "node", node, label: node });
      }
      y += SECTION_GAP;
    }
    view.lanesTop = y;
    assignOperationLanes(view);
    const laneHeight = view.lanes.length > MAX_FULL_HEIGHT_LANES ? THIN_LANE_HEIGHT : ROW_HEIGHT;
    for (const lane of view.lanes) {
      Object.assign(lane, { y, height: laneHeight });
      y += laneHeight;
    }
    view.height = y + 6;
  }

  /* Each client of the counterexample gets its own lane. So do the others if all keys or one client are shown.
     Otherwise their operations are packed into as few lanes as possible. */
  function assignOperationLanes(view) {
    const { worker } = view.operations;
    const showsAllKeys = view.keyFilter < 0;
    const lanes = [];
    const laneByLabel = new Map();
    const sharedLanes = [];

    function findOrAddLane(label, isCore) {
      if (!laneByLabel.has(label)) {
        laneByLabel.set(label, lanes.length);
        lanes.push({ label, isCore, operations: [] });
      }
      return laneByLabel.get(label);
    }

    view.laneByOp.fill(-1);
    for (const op of coreOpsWithOwnLanes(view)) view.laneByOp[op] = findOrAddLane(clientOf(view, op), true);
    const shown = [...worker.keys()].filter((op) => passesFilters(view, op));
    const hasOwnLane = (op) => (showsAllKeys && worker[op] >= 0) || clientOf(view, op) === view.filters.client;
    for (const op of shown.filter(hasOwnLane).sort((a, b) => worker[a] - worker[b])) {
      view.laneByOp[op] = findOrAddLane(clientOf(view, op), false);
    }
    for (const op of shown) {
      if (view.laneByOp[op] < 0) view.laneByOp[op] = packIntoSharedLane(view, op, sharedLanes, lanes);
      lanes[view.laneByOp[op]].operations.push(op);
    }
    view.lanes = lanes;
  }

  /* In a large counterexample, only the processes with the latest operations get their own lanes. */
  function coreOpsWithOwnLanes(view) {
    const { start, process } = view.operations;
    const newestFirst = [...view.core].sort((a, b) => start[b] - start[a]);
    const processes = new Set(newestFirst.slice(0, MAX_CORE_LANES).map((op) => process[op]));
    return newestFirst.filter((op) => processes.has(process[op])).reverse();
  }

  /* Returns the index of the first shared lane that is free when the operation starts, and adds a lane if none is. */
  function packIntoSharedLane(view, op, sharedLanes, lanes) {
    let sharedLane = sharedLanes.find(({ busyUntil }) => busyUntil < view.operations.start[op]);
    if (!sharedLane) {
      const firstLabel = view.core.size ? "other clients" : "clients";
      sharedLane = { busyUntil: 0, laneIndex: lanes.length };
      lanes.push({ label: sharedLanes.length ? "" : firstLabel, isCore: false, operations: [] });
      sharedLanes.push(sharedLane);
    }
    sharedLane.busyUntil = operationEnd(view, op);
    return sharedLane.laneIndex;
  }

  Object.assign(page, {
    OVERVIEW_HEIGHT, ROW_HEIGHT, RULER_HEIGHT, SECTION_GAP,
    clientOf, createTimelineView, layOutRows, leadersOfRole, onColourSchemeChange, operationEnd, passesFilters,
    readCssTheme, roleOf,
  });
})(window.Splitbrain);
