// Plays the steps of a run forwards and backwards.
// Each step holds the full state of the cluster, so a step looks the same in both directions.
"use strict";
((page) => {
  const { drawClusterState, drawSequenceDiagram } = page;
  // During playback, each step stays long enough for the user to read its text.
  const STEP_BASE_MS = 1300;
  const MS_PER_CHARACTER = 28;
  const state = { chapters: [], chapterIndex: 0, stepIndex: 0, timer: 0, autoplay: false };

  const elementById = (id) => document.getElementById(id);
  const currentSteps = () => state.chapters[state.chapterIndex].steps;
  const isAtLastStep = () => state.stepIndex + 1 >= currentSteps().length;
  const clampIndex = (index, length) => Math.min(Math.max(index, 0), length - 1);

  function markCurrentButton(selector, currentIndex) {
    document.querySelectorAll(selector).forEach((button, index) => {
      button.setAttribute("aria-current", String(index === currentIndex));
    });
  }

  function scrollDiagramToCurrentStep() {
    const row = elementById("diagram").querySelectorAll("button")[state.stepIndex];
    const scrollBox = elementById("diagram").parentElement;
    const isAbove = row.offsetTop < scrollBox.scrollTop;
    const isBelow = row.offsetTop + row.offsetHeight > scrollBox.scrollTop + scrollBox.clientHeight;
    if (isAbove || isBelow) scrollBox.scrollTop = row.offsetTop - scrollBox.clientHeight / 2;
  }

  function showCurrentStep() {
    const steps = currentSteps();
    const step = steps[state.stepIndex];
    drawClusterState(step, elementById("scene"));
    elementById("step-text").replaceChildren(...page.renderStepText(step));
    elementById("step-caption").textContent = step.caption;
    elementById("about").textContent = state.chapters[state.chapterIndex].description;
    elementById("position").max = String(steps.length - 1);
    elementById("position").value = String(state.stepIndex);
    const time = `${(step.atNs / 1e9).toFixed(4)} s`;
    elementById("count").textContent = `step ${state.stepIndex + 1} of ${steps.length}, ${time}`;
    markCurrentButton("#chapters button", state.chapterIndex);
    markCurrentButton("#diagram button", state.stepIndex);
    scrollDiagramToCurrentStep();
  }

  function goToStep(chapterIndex, stepIndex) {
    const needsNewDiagram = chapterIndex !== state.chapterIndex || !elementById("diagram").hasChildNodes();
    state.chapterIndex = clampIndex(chapterIndex, state.chapters.length);
    state.stepIndex = clampIndex(stepIndex, currentSteps().length);
    if (needsNewDiagram) drawSequenceDiagram(currentSteps(), elementById("diagram"), pauseAtStep);
    showCurrentStep();
    // The URL fragment stores the position, so that users can share a link to a step.
    history.replaceState(null, "", `#chapter=${state.chapterIndex + 1}&step=${state.stepIndex + 1}`);
  }

  function pausePlayback() {
    clearTimeout(state.timer);
    state.timer = 0;
    document.querySelector("[data-do=play]").textContent = "Play";
  }

  function pauseAtStep(stepIndex) {
    pausePlayback();
    goToStep(state.chapterIndex, stepIndex);
  }

  function playNextStep() {
    if (!isAtLastStep()) {
      goToStep(state.chapterIndex, state.stepIndex + 1);
    } else if (state.autoplay && state.chapterIndex + 1 < state.chapters.length) {
      goToStep(state.chapterIndex + 1, 0);
    } else {
      pausePlayback();
      return;
    }
    scheduleNextStep();
  }

  function scheduleNextStep() {
    const readingMs = STEP_BASE_MS + MS_PER_CHARACTER * currentSteps()[state.stepIndex].text.length;
    state.timer = setTimeout(playNextStep, readingMs / Number(elementById("speed").value));
  }

  function togglePlayback() {
    if (state.timer) {
      pausePlayback();
      return;
    }
    if (isAtLastStep()) goToStep(state.chapterIndex, 0);
    document.querySelector("[data-do=play]").textContent = "Pause";
    scheduleNextStep();
  }

  const ACTIONS = {
    play: togglePlayback,
    first: () => pauseAtStep(0),
    back: () => pauseAtStep(state.stepIndex - 1),
    next: () => pauseAtStep(state.stepIndex + 1),
    last: () => pauseAtStep(currentSteps().length - 1),
  };
  const ACTION_BY_KEY = { " ": "play", Home: "first", ArrowLeft: "back", ArrowRight: "next", End: "last" };

  function handleKeyDown(event) {
    const action = ACTION_BY_KEY[event.key];
    if (!action || event.ctrlKey || event.metaKey || event.altKey) return;
    // Form fields keep their own keys, and the space bar must still press a focused button.
    if (event.target.closest("select, input") || (event.key === " " && event.target.closest("button"))) return;
    event.preventDefault();
    ACTIONS[action]();
  }

  function addControlListeners() {
    for (const [name, action] of Object.entries(ACTIONS)) {
      document.querySelector(`[data-do=${name}]`).addEventListener("click", action);
    }
    document.querySelectorAll("#chapters button").forEach((button, chapterIndex) => {
      button.addEventListener("click", () => {
        pausePlayback();
        goToStep(chapterIndex, 0);
      });
    });
    elementById("position").addEventListener("input", (event) => pauseAtStep(Number(event.target.value)));
    document.addEventListener("keydown", handleKeyDown);
  }

  const readUrlParams = () => new URLSearchParams(location.hash.slice(1));

  /* The URL counts chapters and steps from 1. */
  function goToStepInUrl(params, defaultStepNumber) {
    const chapterNumber = Number.parseInt(params.get("chapter"), 10) || 1;
    const stepNumber = Number.parseInt(params.get("step"), 10) || defaultStepNumber;
    goToStep(chapterNumber - 1, stepNumber - 1);
  }

  /* Unless the URL names a step, the page of a violation opens at the step that broke the rule. */
  async function startVisualiser() {
    const { chapters, violationStep, autoplay } = JSON.parse(await page.readEmbeddedText("chapter-data"));
    Object.assign(state, { chapters, autoplay });
    const initialParams = readUrlParams();
    addControlListeners();
    goToStepInUrl(initialParams, violationStep || 1);
    addEventListener("hashchange", () => {
      const params = readUrlParams();
      if (params.has("step")) goToStepInUrl(params, 1);
    });
    const prefersReducedMotion = matchMedia("(prefers-reduced-motion: reduce)").matches;
    if (autoplay && !initialParams.has("step") && !prefersReducedMotion) togglePlayback();
  }

  startVisualiser()
    .catch((error) => { elementById("step-text").textContent = `This cannot be played: ${error.message}`; })
    .finally(() => { document.documentElement.dataset.drawn = "yes"; });
})(window.Splitbrain);
