// Draws a report's timeline on two canvases: the zoomable view of faults, leaders, nodes and client operations, and
// an overview strip of the whole run. timeline_layout.js describes the `view` that these functions receive.
"use strict";
((page) => {
  const { OVERVIEW_HEIGHT, ROW_HEIGHT, RULER_HEIGHT, SECTION_GAP, leadersOfRole, operationEnd, roleOf } = page;
  // The order is that of `COMPLETION_TYPES` in records.py. Each type is also the name of a theme colour.
  const COMPLETION_TYPES = ["ok", "fail", "info"];
  const FLAG_WIDTH = 84;
  const LABEL_PADDING = 12;
  const MAX_GUTTER_SHARE = 0.3;

  /* Sizes and clears a canvas, and scales its context so that drawing uses CSS pixels on any display. */
  function resetCanvas(canvas, height) {
    const pixelRatio = window.devicePixelRatio || 1;
    const width = canvas.clientWidth;
    canvas.width = Math.round(width * pixelRatio);
    canvas.height = Math.round(height * pixelRatio);
    canvas.style.height = `${height}px`;
    const context = canvas.getContext("2d");
    context.setTransform(pixelRatio, 0, 0, pixelRatio, 0, 0);
    context.clearRect(0, 0, width, height);
    return { context, width };
  }

  // The gutter is the column of row labels to the left of the plot.
  const plotWidth = (view) => view.width - view.gutter;
  const timeToX = (view, time) => view.gutter + (time - view.from) / (view.to - view.from) * plotWidth(view);
  const xToTime = (view, x) => view.from + (x - view.gutter) / plotWidth(view) * (view.to - view.from);
  const faultColour = (view, family) => view.theme[family] || view.theme.other;
  const rowMiddleY = (row) => row.y + row.height / 2;

  function intervalToXRange(view, interval) {
    return [timeToX(view, Math.max(interval.start, view.from - 1e5)), timeToX(view, interval.end ?? view.runEnd)];
  }

  /* An operation is at least two pixels wide, so that it stays visible at any zoom. */
  function operationToXRange(view, op) {
    const left = timeToX(view, view.operations.start[op]);
    return [left, Math.max(left + 2, timeToX(view, operationEnd(view, op)))];
  }

  function setLabelFont(view, isBold = false) {
    view.context.font = `${isBold ? "600 " : ""}12px ${view.theme.sans}`;
  }

  function scheduleRedraw(view) {
    if (view.pendingFrame) return;
    view.pendingFrame = requestAnimationFrame(() => {
      view.pendingFrame = 0;
      drawTimeline(view);
    });
  }

  /* The gutter grows to fit the names of nodes and roles, as long as most of the width remains for the plot. */
  function chooseGutterWidth(view) {
    setLabelFont(view);
    const labelWidth = Math.max(0, ...view.rows.map((row) => view.context.measureText(row.label).width));
    const neededWidth = Math.min(Math.ceil(labelWidth) + LABEL_PADDING, Math.floor(view.width * MAX_GUTTER_SHARE));
    return Math.max(view.width < 620 ? 74 : 112, neededWidth);
  }

  function drawTimeline(view) {
    const { context, width } = resetCanvas(view.canvas, view.height);
    Object.assign(view, { context, width });
    view.gutter = chooseGutterWidth(view);
    context.textBaseline = "middle";
    context.save();
    context.beginPath();
    context.rect(view.gutter, 0, plotWidth(view), view.height);
    context.clip();
    drawFaultBands(view);
    shadeImpossibleOperation(view);
    drawTimeRuler(view);
    for (const row of view.rows) ROW_DRAWERS[row.kind](view, row);
    drawOmittedOperationCounts(view);
    drawClientLanes(view);
    drawViolationMarker(view);
    context.restore();
    drawRowLabels(view);
    drawOverviewStrip(view);
  }

  function drawFaultBands(view) {
    const { context } = view;
    context.globalAlpha = 0.22;
    for (const fault of view.data.faults) {
      const [left, right] = intervalToXRange(view, fault);
      context.fillStyle = faultColour(view, fault.family);
      context.fillRect(left, RULER_HEIGHT, Math.max(1, right - left), view.height - RULER_HEIGHT);
    }
    context.globalAlpha = 1;
  }

  /* Returns 1, 2 or 5 times a power of ten, chosen so that ticks are at least about 90 pixels apart. */
  function chooseTickInterval(duration, width) {
    const minInterval = duration / Math.max(2, width / 90);
    const powerOfTen = 10 ** Math.floor(Math.log10(minInterval));
    return [1, 2, 5, 10].map((factor) => factor * powerOfTen).find((interval) => interval >= minInterval);
  }

  function formatTickLabel(time, tickInterval) {
    const digits = Math.min(6, Math.max(0, Math.ceil(6 - Math.log10(tickInterval))));
    return `${(time / 1e6).toFixed(digits)} s`;
  }

  function drawTimeRuler(view) {
    const { context, theme } = view;
    const tickInterval = Math.max(1, chooseTickInterval(view.to - view.from, plotWidth(view)));
    const markerX = violationMarkerX(view);
    const flagX = markerX === null ? null : flagLeftEdge(view, markerX);
    setLabelFont(view);
    context.textAlign = "center";
    for (let time = Math.ceil(view.from / tickInterval) * tickInterval; time <= view.to; time += tickInterval) {
      const x = timeToX(view, time);
      context.fillStyle = theme.line;
      context.fillRect(Math.round(x), RULER_HEIGHT - 4, 1, view.height);
      const label = formatTickLabel(time, tickInterval);
      const halfWidth = context.measureText(label).width / 2 + 3;
      const overlapsFlag = flagX !== null && x + halfWidth > flagX && x - halfWidth < flagX + FLAG_WIDTH;
      if (overlapsFlag) continue;
      context.fillStyle = theme.soft;
      context.fillText(label, Math.min(Math.max(x, view.gutter + halfWidth), view.width - halfWidth), 11);
    }
  }

  function drawBar(view, left, right, y, height, colour) {
    view.context.fillStyle = colour;
    view.context.fillRect(left, y, Math.max(1.5, right - left), height);
  }

  /* The label starts at the left edge of the bar's visible part, so it stays in sight while the user pans. */
  function drawLabelInsideBar(view, text, left, right, middleY, colour) {
    const x = Math.max(left, view.gutter) + 5;
    const maxWidth = Math.min(right, view.width) - x - 3;
    if (maxWidth < 30 && maxWidth < view.context.measureText(text).width) return;
    drawLeftAlignedText(view, truncateToWidth(view, text, maxWidth), x, middleY, colour);
  }

  function drawLeftAlignedText(view, text, x, middleY, colour = view.theme.ink) {
    view.context.fillStyle = colour;
    view.context.textAlign = "left";
    view.context.fillText(text, x, middleY + 0.5);
  }

  /* Finds the longest prefix that fits together with an ellipsis, by binary search. */
  function truncateToWidth(view, text, maxWidth) {
    if (view.context.measureText(text).width <= maxWidth) return text;
    let low = 0;
    let high = text.length;
    while (low < high) {
      const middle = Math.ceil((low + high) / 2);
      if (view.context.measureText(`${text.slice(0, middle)}…`).width <= maxWidth) low = middle;
      else high = middle - 1;
    }
    return low > 1 ? `${text.slice(0, low)}…` : "";
  }

  /* The names of a role's nodes differ only at their ends, so a long name is shortened in its middle. */
  function truncateNameToWidth(view, name, maxWidth) {
    if (view.context.measureText(name).width <= maxWidth) return name;
    const end = name.slice(-4);
    return truncateToWidth(view, name.slice(0, -4), maxWidth - view.context.measureText(end).width) + end;
  }

  function drawLabelledInterval(view, row, interval, colour, label, labelColour) {
    const [left, right] = intervalToXRange(view, interval);
    drawBar(view, left, right, row.y + 2, row.height - 4, colour);
    setLabelFont(view);
    drawLabelInsideBar(view, label, left, right, rowMiddleY(row), labelColour);
  }

  function drawFaultRow(view, row) {
    for (const fault of view.data.faults) {
      if (view.rowByFault.get(fault) !== row.faultRow) continue;
      const label = `${fault.description}: ${fault.targets}`;
      drawLabelledInterval(view, row, fault, faultColour(view, fault.family), label, "#191c22");
    }
  }

  function drawLeaderRow(view, row) {
    setLabelFont(view, true);
    for (const leader of leadersOfRole(view, row.role)) {
      const [left, right] = intervalToXRange(view, leader);
      drawBar(view, left + 1, right, row.y + 2, row.height - 4, view.theme.leader);
      drawLabelInsideBar(view, `${leader.node}${formatTermSuffix(view, leader)}`, left, right, rowMiddleY(row), "#fff");
    }
  }

  /* Only the built-in Raft store reports terms. */
  function formatTermSuffix(view, leadership, preposition = "in") {
    return view.data.hasTerms ? ` ${preposition} term ${leadership.term}` : "";
  }

  /* Returns the highest term that had begun by this time in the node's role. */
  function highestTermAt(view, node, time) {
    const elected = leadersOfRole(view, roleOf(view, node)).filter((leader) => leader.start <= time);
    return elected.reduce((term, leader) => Math.max(term, leader.term), 0);
  }

  /* A node is a thin line, with bars for the times when the node acted as leader, was down or was paused. */
  function drawNodeRow(view, row) {
    const { data } = view;
    drawBar(view, view.gutter, view.width, rowMiddleY(row) - 0.75, 1.5, view.theme.faint);
    for (const leadership of data.leaderships.filter(({ node }) => node === row.node)) {
      drawLeadership(view, row, leadership);
    }
    for (const outage of data.outages.filter(({ node }) => node === row.node)) {
      const label = { kill: "down", pause: "paused", exit: "exited" }[outage.family];
      drawLabelledInterval(view, row, outage, faultColour(view, outage.family), label, "#191c22");
    }
  }

  const ROW_DRAWERS = { faults: drawFaultRow, leader: drawLeaderRow, node: drawNodeRow };

  /* A leader's bar turns red from the moment when another node of its role wins a higher term. */
  function drawLeadership(view, row, leadership) {
    const { start, term } = leadership;
    const end = leadership.end ?? view.runEnd;
    const leaders = leadersOfRole(view, roleOf(view, leadership.node));
    const successors = leaders.filter((leader) => leader.term > term && leader.start > start);
    const deposedAt = Math.min(end, ...successors.map((leader) => leader.start));
    if (deposedAt > start) {
      const label = `leader${formatTermSuffix(view, leadership)}`;
      drawLabelledInterval(view, row, { start, end: deposedAt }, view.theme.leader, label, "#fff");
    }
    if (end > deposedAt) {
      const label = `deposed leader${formatTermSuffix(view, leadership, "of")}, does not know it yet`;
      drawLabelledInterval(view, row, { start: deposedAt, end }, view.theme.deposed, label, "#fff");
    }
  }

  const totalsPerBucket = ({ ok, info, fail }) => ok.map((okCount, bucket) => okCount + info[bucket] + fail[bucket]);

  /* The page of a long history has only some of its operations. Stacked columns stand in for the omitted ones, and a
     column is darker when more operations completed in its time bucket. */
  function drawOmittedOperationCounts(view) {
    const { data, context } = view;
    if (data.hasAllOps || (data.hasAllOpsOfKey && view.keyFilter === data.violationKey)) return;
    const { histogram } = data;
    const [windowStart, windowEnd] = data.completeWindow;
    const totals = totalsPerBucket(histogram);
    const maxTotal = Math.max(1, ...totals);
    totals.forEach((total, bucket) => {
      const start = bucket * histogram.bucketWidth;
      const end = start + histogram.bucketWidth;
      if (!total || end < view.from || start > view.to || (start >= windowStart && end <= windowEnd)) return;
      context.globalAlpha = 0.12 + 0.4 * Math.sqrt(total / maxTotal);
      let y = view.height;
      for (const type of COMPLETION_TYPES) {
        const height = histogram[type][bucket] / total * (view.height - view.lanesTop);
        y -= height;
        drawBar(view, timeToX(view, start), timeToX(view, end), y, height, view.theme[type]);
      }
      context.globalAlpha = 1;
    });
  }

  function drawClientLanes(view) {
    const { context } = view;
    setLabelFont(view);
    for (const lane of view.lanes) {
      context.fillStyle = view.theme.line;
      context.fillRect(view.gutter, lane.y + lane.height - 0.5, plotWidth(view), 0.5);
      for (const op of lane.operations) drawIndeterminateTail(view, lane, op);
    }
    for (const lane of view.lanes) {
      const visibleOps = operationsInView(view, lane);
      const limits = findLabelLimits(view, visibleOps);
      lane.occupiedUntilX = view.gutter;
      visibleOps.forEach((op, position) => drawOperation(view, lane, op, limits[position]));
      if (lane.isCore) drawEarlierCoreOperationHint(view, lane, visibleOps);
    }
  }

  /* Returns, for each operation, the later operation before which its label must end. The label of an operation in the
     counterexample may cover ordinary operations, so only the next operation of the counterexample limits it. */
  function findLabelLimits(view, ops) {
    const limits = [];
    let nextCoreOp;
    for (let position = ops.length - 1; position >= 0; position -= 1) {
      const isCore = view.core.has(ops[position]);
      limits[position] = isCore ? nextCoreOp : ops[position + 1];
      if (isCore) nextCoreOp = ops[position];
    }
    return limits;
  }

  /* A counterexample can start before the visible range. Its lane then names the last operation that is out of view. */
  function drawEarlierCoreOperationHint(view, lane, visibleOps) {
    const earlierOp = lane.operations.findLast((op) => view.core.has(op) && operationEnd(view, op) < view.from);
    if (earlierOp === undefined) return;
    const { label, start } = view.operations;
    const maxWidth = visibleOps.length ? timeToX(view, start[visibleOps[0]]) - view.gutter - 16 : view.width;
    const hint = `← ${label[earlierOp]}, at ${(start[earlierOp] / 1e6).toFixed(2)} s`;
    setLabelFont(view, true);
    if (view.context.measureText(hint).width < maxWidth) {
      drawLeftAlignedText(view, hint, view.gutter + 6, rowMiddleY(lane));
    }
  }

  function operationsInView(view, lane) {
    return lane.operations.filter((op) => view.operations.start[op] <= view.to && operationEnd(view, op) >= view.from);
  }

  /* An indeterminate (`info`) operation may take effect at any later time, so a dashed line extends it to the right. */
  function drawIndeterminateTail(view, lane, op) {
    const { context, operations } = view;
    if (COMPLETION_TYPES[operations.type[op]] !== "info" || operations.start[op] > view.to) return;
    const isCore = view.core.has(op);
    context.strokeStyle = view.theme.info;
    context.globalAlpha = isCore ? 1 : 0.35;
    context.lineWidth = isCore ? 2 : 1;
    context.setLineDash([5, 4]);
    context.beginPath();
    context.moveTo(Math.max(view.gutter, timeToX(view, operationEnd(view, op))), rowMiddleY(lane));
    context.lineTo(view.width, rowMiddleY(lane));
    context.stroke();
    context.setLineDash([]);
    context.globalAlpha = 1;
  }

  function drawOperation(view, lane, op, limitingOp) {
    const { context, theme, operations } = view;
    const [left, right] = operationToXRange(view, op);
    const isCore = view.core.has(op);
    const isImpossible = op === view.data.impossibleOp;
    const y = lane.y + 2;
    const height = lane.height - 4;
    context.globalAlpha = view.core.size > 0 && !isCore ? 0.5 : 1;
    drawBar(view, left, right, y, height, theme[COMPLETION_TYPES[operations.type[op]]]);
    context.globalAlpha = 1;
    if (isImpossible) {
      drawOutline(view, left, right, y, height, theme.violation, 3);
    } else {
      if (isCore) drawOutline(view, left, right, y, height, theme.mark, 1.5);
      if (op === view.selectedOp) drawOutline(view, left - 2, right + 2, y - 2, height + 4, theme.accent, 2);
    }
    if (lane.height < ROW_HEIGHT) return;
    const limitX = limitingOp === undefined ? view.width : timeToX(view, operations.start[limitingOp]);
    drawOperationLabel(view, lane, op, left, right, limitX);
  }

  function drawOutline(view, left, right, y, height, colour, lineWidth) {
    view.context.strokeStyle = colour;
    view.context.lineWidth = lineWidth;
    view.context.strokeRect(left, y, Math.max(2, right - left), height);
  }

  /* The label goes inside the bar if it fits there, and otherwise after the bar. An operation of the counterexample
     always gets a label, on the side that has more room. */
  function drawOperationLabel(view, lane, op, left, right, limitX) {
    const label = view.operations.label[op];
    const isCore = view.core.has(op);
    const middleY = rowMiddleY(lane);
    setLabelFont(view, isCore);
    const labelWidth = view.context.measureText(label).width;
    const roomInside = Math.min(right, view.width) - Math.max(left, view.gutter);
    const roomBefore = left - 8 - lane.occupiedUntilX;
    const roomAfter = Math.min(limitX, view.width) - right - 8;
    lane.occupiedUntilX = Math.max(lane.occupiedUntilX, right);
    if (labelWidth + 10 <= roomInside) {
      drawLabelInsideBar(view, label, left, right, middleY, "#12151a");
    } else if (labelWidth <= roomAfter || (isCore && roomAfter >= roomBefore)) {
      drawLeftAlignedText(view, truncateToWidth(view, label, roomAfter), right + 6, middleY);
      lane.occupiedUntilX = right + 6 + Math.min(labelWidth, roomAfter);
    } else if (isCore) {
      const x = left - 6 - Math.min(labelWidth, roomBefore);
      drawLeftAlignedText(view, truncateToWidth(view, label, roomBefore), x, middleY);
    } else if (roomInside > 40) {
      drawLabelInsideBar(view, label, left, right, middleY, "#12151a");
    }
  }

  function shadeImpossibleOperation(view) {
    if (view.data.impossibleOp < 0) return;
    const [left, right] = operationToXRange(view, view.data.impossibleOp);
    view.context.globalAlpha = 0.16;
    drawBar(view, left, right, RULER_HEIGHT, view.height - RULER_HEIGHT, view.theme.violation);
    view.context.globalAlpha = 1;
  }

  /* Returns the start of the impossible operation, or the time when an invariant broke, or null if there is neither. */
  function violationTime(view) {
    const { impossibleOp, brokenInvariant } = view.data;
    if (impossibleOp >= 0) return view.operations.start[impossibleOp];
    return brokenInvariant ? brokenInvariant.at : null;
  }

  function violationMarkerX(view) {
    const time = violationTime(view);
    return time === null ? null : timeToX(view, time);
  }

  /* A run often ends at its violation. The flag then moves to the left of the marker line to stay on the canvas. */
  const flagLeftEdge = (view, markerX) => Math.min(markerX - 0.75, view.width - FLAG_WIDTH);

  /* Draws a line through all lanes at the time of the violation, and a flag on the ruler. */
  function drawViolationMarker(view) {
    const { context } = view;
    const x = violationMarkerX(view);
    if (x === null || x < view.gutter || x > view.width + 1) return;
    drawBar(view, x - 0.75, x + 0.75, RULER_HEIGHT - 2, view.height, view.theme.violation);
    context.fillRect(flagLeftEdge(view, x), 2, FLAG_WIDTH, 18);
    setLabelFont(view, true);
    const label = view.data.impossibleOp >= 0 ? "impossible" : "broken";
    drawLeftAlignedText(view, label, flagLeftEdge(view, x) + 6, 11, "#fff");
  }

  function drawRowLabels(view) {
    const { context, theme } = view;
    context.fillStyle = theme.surface;
    context.fillRect(0, 0, view.gutter - 1, view.height);
    context.fillStyle = theme.line;
    context.fillRect(view.gutter - 1, 0, 1, view.height);
    context.fillRect(0, view.lanesTop - SECTION_GAP / 2, view.width, 1);
    context.textAlign = "right";
    for (const row of [...view.rows, ...view.lanes]) {
      setLabelFont(view, Boolean(row.isCore));
      context.fillStyle = row.isCore ? theme.ink : theme.soft;
      const truncate = row.node || row.role ? truncateNameToWidth : truncateToWidth;
      context.fillText(truncate(view, row.label, view.gutter - LABEL_PADDING), view.gutter - 8, rowMiddleY(row) + 0.5);
    }
  }

  /* The overview shows the faults and the throughput of the whole run, with a frame around the zoomed range. */
  function drawOverviewStrip(view) {
    const { context, width } = resetCanvas(view.overviewCanvas, OVERVIEW_HEIGHT);
    const { theme, gutter } = view;
    const timeToStripX = (time) => gutter + time / view.runEnd * (width - gutter);
    context.globalAlpha = 0.55;
    for (const fault of view.data.faults) {
      const left = timeToStripX(fault.start);
      context.fillStyle = faultColour(view, fault.family);
      context.fillRect(left, 0, Math.max(1, timeToStripX(fault.end ?? view.runEnd) - left), OVERVIEW_HEIGHT);
    }
    context.globalAlpha = 1;
    drawOverviewHistogram(view, context, timeToStripX);
    drawOverviewViewport(view, context, timeToStripX, width);
    context.fillStyle = theme.soft;
    context.font = `12px ${theme.sans}`;
    context.textAlign = "right";
    context.textBaseline = "middle";
    context.fillText("whole run", gutter - 8, OVERVIEW_HEIGHT / 2);
  }

  /* The histogram has a square-root scale, so that the burst after an outage does not flatten all other columns. */
  function drawOverviewHistogram(view, context, timeToStripX) {
    const { histogram } = view.data;
    const columnWidth = timeToStripX(histogram.bucketWidth) - timeToStripX(0);
    const totals = totalsPerBucket(histogram);
    const maxRoot = Math.sqrt(Math.max(1, ...totals));
    totals.forEach((total, bucket) => {
      const heightPerOperation = total ? Math.sqrt(total) / maxRoot * (OVERVIEW_HEIGHT - 5) / total : 0;
      let y = OVERVIEW_HEIGHT;
      for (const type of COMPLETION_TYPES) {
        const height = histogram[type][bucket] * heightPerOperation;
        y -= height;
        context.fillStyle = view.theme[type];
        context.fillRect(timeToStripX(bucket * histogram.bucketWidth), y, Math.max(1, columnWidth - 0.2), height);
      }
    });
  }

  function drawOverviewViewport(view, context, timeToStripX, width) {
    const left = Math.max(view.gutter, timeToStripX(view.from));
    const right = Math.max(left + 3, timeToStripX(view.to));
    context.fillStyle = view.theme.surface;
    context.globalAlpha = 0.55;
    context.fillRect(view.gutter, 0, left - view.gutter, OVERVIEW_HEIGHT);
    context.fillRect(right, 0, width - right, OVERVIEW_HEIGHT);
    context.globalAlpha = 1;
    context.strokeStyle = view.theme.accent;
    context.lineWidth = 2;
    context.strokeRect(left, 1, Math.min(right, width - 1) - left, OVERVIEW_HEIGHT - 2);
    const time = violationTime(view);
    if (time === null) return;
    context.fillStyle = view.theme.violation;
    context.fillRect(Math.min(timeToStripX(time) - 1, width - 2), 0, 2, OVERVIEW_HEIGHT);
  }

  Object.assign(page, {
    COMPLETION_TYPES, drawTimeline, formatTermSuffix, highestTermAt, operationToXRange, operationsInView,
    scheduleRedraw, violationTime, xToTime,
  });
})(window.Splitbrain);
