// Updates the "Running now" list of `splitbrain serve` from server-sent events.
// New runs only add a reload link, so that the table of runs never changes while the user reads it.
"use strict";
(() => {
  const section = document.getElementById("underway");
  const runCount = document.querySelector(".shown");
  let eventSource;

  function createActivityItem(activity) {
    const item = document.createElement("li");
    if (activity.share !== null) {
      const progressBar = document.createElement("progress");
      progressBar.value = activity.share;
      progressBar.setAttribute("aria-label", activity.name);
      item.append(progressBar);
    }
    item.append(`${activity.name}: ${activity.says}`);
    return item;
  }

  function showLiveStatus(status) {
    section.hidden = !status.underway.length;
    section.querySelector("ul").replaceChildren(...status.underway.map(createActivityItem));
    if (status.mark === runCount.dataset.mark || document.getElementById("newer")) return;
    const reloadLink = document.createElement("a");
    reloadLink.id = "newer";
    reloadLink.href = location.href;
    reloadLink.textContent = "There are new runs: show them";
    runCount.after(" ", reloadLink);
  }

  /* A browser opens at most six connections per site, so a hidden tab must not keep one of them. */
  function connectWhileVisible() {
    eventSource?.close();
    if (document.hidden) return;
    eventSource = new EventSource("/live");
    eventSource.addEventListener("message", (event) => showLiveStatus(JSON.parse(event.data)));
  }

  document.addEventListener("visibilitychange", connectWhileVisible);
  addEventListener("pagehide", () => eventSource?.close());
  addEventListener("pageshow", connectWhileVisible);
})();
