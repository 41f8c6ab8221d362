// Starts the timeline, the sequence diagrams and the charts of a run's report once the page has loaded.
"use strict";
((page) => {
  function buildChartTheme() {
    const theme = page.readCssTheme();
    const textStyle = {
      labelColor: theme.soft, labelFont: theme.sans, labelFontSize: 12,
      titleColor: theme.soft, titleFont: theme.sans, titleFontSize: 12, titleFontWeight: 500,
    };
    return {
      background: null,
      font: theme.sans,
      view: { stroke: null },
      axis: { ...textStyle, gridColor: theme.line, domainColor: theme.line, tickColor: theme.line },
      legend: { ...textStyle, symbolType: "square", direction: "horizontal", orient: "top", titleOrient: "left" },
    };
  }

  function embedCharts(specifications) {
    return Promise.all(Object.entries(specifications).map(([name, specification]) => {
      const options = { actions: false, renderer: "canvas", config: buildChartTheme() };
      return window.vegaEmbed(document.getElementById(`chart-${name}`), specification, options);
    }));
  }

  async function startCharts() {
    const json = await page.readEmbeddedText("chart-data");
    if (!json) return;
    const specifications = JSON.parse(json);
    const vegaScript = document.createElement("script");
    vegaScript.textContent = await page.readEmbeddedText("vega");
    document.head.append(vegaScript);
    await embedCharts(specifications);
    page.onColourSchemeChange(() => embedCharts(specifications));
  }

  function scrollTableToImpossibleOperation() {
    const row = document.getElementById("first-impossible");
    const scrollBox = row?.closest(".core");
    if (scrollBox) scrollBox.scrollTop = row.offsetTop - scrollBox.clientHeight / 2;
  }

  function scrollPictureToViolation() {
    const heading = document.querySelector(".picture th.wrong");
    const scrollBox = heading?.closest(".scroll");
    if (scrollBox) scrollBox.scrollLeft = heading.offsetLeft + heading.offsetWidth * 1.5 - scrollBox.clientWidth;
  }

  /* Keyboard users can only scroll an overflowing box if the box can take the focus. */
  function makeOverflowingBoxesFocusable() {
    for (const box of document.querySelectorAll(".scroll, .core, pre")) {
      if (box.scrollWidth > box.clientWidth || box.scrollHeight > box.clientHeight) box.tabIndex = 0;
    }
  }

  /* The diagram opens at the violation. If the run has a visualiser page, a click on a step opens the step there. */
  async function startSequenceDiagram(container) {
    const dataId = container.dataset.from;
    const visualiserUrl = dataId === "violation-steps" && document.querySelector(".steps a")?.getAttribute("href");
    const openInVisualiser = (stepIndex) => { location.href = `${visualiserUrl}#chapter=1&step=${stepIndex + 1}`; };
    const steps = JSON.parse(await page.readEmbeddedText(dataId));
    page.drawSequenceDiagram(steps, container, visualiserUrl ? openInVisualiser : null);
    const violationRow = [...container.querySelectorAll(".step.broken")].at(-1);
    const scrollBox = container.parentElement;
    if (violationRow) scrollBox.scrollTop = violationRow.offsetTop - scrollBox.clientHeight / 2;
  }

  function showDrawingError(container, subject, error) {
    container.textContent = `${subject} could not be drawn: ${error.message}`;
  }

  /* The charts come last, because Vega takes a moment to load and must not delay the timeline. */
  async function startReport() {
    scrollTableToImpossibleOperation();
    scrollPictureToViolation();
    await page.readEmbeddedText("timeline-data")
      .then(page.startTimeline)
      .catch((error) => showDrawingError(document.getElementById("timeline"), "The timeline", error));
    for (const container of document.querySelectorAll(".diagram")) {
      await startSequenceDiagram(container).catch((error) => showDrawingError(container, "The steps", error));
    }
    makeOverflowingBoxesFocusable();
    if (location.hash === "#findings") document.getElementById("findings")?.setAttribute("open", "");
    // Drawing has moved the section that the URL points to, so the page must scroll there again.
    if (/^#\w+$/.test(location.hash)) document.getElementById(location.hash.slice(1))?.scrollIntoView();
    await new Promise((resolve) => { setTimeout(resolve); });
    await startCharts().catch((error) => showDrawingError(document.querySelector(".chart"), "The charts", error));
    document.documentElement.dataset.drawn = "yes";
  }

  startReport();
})(window.Splitbrain);
