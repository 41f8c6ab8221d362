// Filters the table of runs in index.html by the dropdowns and by the words in the search box.
"use strict";
(() => {
  const searchBox = document.getElementById("search");
  if (!searchBox) return; // A page without runs has no filters.

  const rows = [...document.querySelectorAll("table.runs tbody tr")];
  const rowTexts = rows.map((row) => row.textContent.toLowerCase());
  const dropdowns = [...document.querySelectorAll("select[data-filter]")];
  const inputsByName = [["search", searchBox], ...dropdowns.map((dropdown) => [dropdown.dataset.filter, dropdown])];

  function readFiltersFromUrl() {
    const params = new URLSearchParams(location.hash.slice(1));
    for (const [name, input] of inputsByName) {
      if (params.has(name)) input.value = params.get(name);
    }
    for (const dropdown of dropdowns) {
      if (dropdown.selectedIndex < 0) dropdown.value = "";
    }
  }

  /* The URL fragment stores the filters, so that users can share a link to a filtered list. */
  function writeFiltersToUrl() {
    const filters = inputsByName.filter(([, input]) => input.value).map(([name, input]) => [name, input.value]);
    history.replaceState(null, "", filters.length ? `#${new URLSearchParams(filters)}` : location.pathname);
  }

  function matchesDropdown(row, dropdown) {
    return !dropdown.value || row.dataset[dropdown.dataset.filter].split(", ").includes(dropdown.value);
  }

  function applyFilters() {
    const searchWords = searchBox.value.toLowerCase().split(/\s+/).filter(Boolean);
    rows.forEach((row, rowIndex) => {
      const hasAllWords = searchWords.every((word) => rowTexts[rowIndex].includes(word));
      row.hidden = !(hasAllWords && dropdowns.every((dropdown) => matchesDropdown(row, dropdown)));
    });
    const visibleCount = rows.filter((row) => !row.hidden).length;
    const total = `${rows.length} ${rows.length === 1 ? "run" : "runs"}`;
    document.querySelector(".shown").textContent = visibleCount === rows.length ? total : `${visibleCount} of ${total}`;
  }

  function applyFiltersFromUrl() {
    readFiltersFromUrl();
    applyFilters();
  }

  for (const [, input] of inputsByName) {
    input.addEventListener("input", () => {
      applyFilters();
      writeFiltersToUrl();
    });
  }
  applyFiltersFromUrl();
  addEventListener("hashchange", applyFiltersFromUrl);
})();
