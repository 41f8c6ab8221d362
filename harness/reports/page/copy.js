// Makes the "Copy" buttons next to commands copy their command to the clipboard.
"use strict";
(() => {
  const FEEDBACK_MS = 1600;

  /* Some browsers hide the clipboard API from pages that were opened from a file, so `execCommand` is the fallback. */
  function copyToClipboard(text) {
    if (navigator.clipboard && window.isSecureContext) return navigator.clipboard.writeText(text);
    const textArea = document.createElement("textarea");
    textArea.value = text;
    document.body.append(textArea);
    textArea.select();
    const wasCopied = document.execCommand("copy");
    textArea.remove();
    return wasCopied ? Promise.resolve() : Promise.reject(new Error("copying is not allowed here"));
  }

  function flashButtonLabel(button, label) {
    button.textContent = label;
    setTimeout(() => { button.textContent = "Copy"; }, FEEDBACK_MS);
  }

  for (const button of document.querySelectorAll("button.copy")) {
    button.addEventListener("click", () => {
      copyToClipboard(button.dataset.copy).then(
        () => flashButtonLabel(button, "Copied"),
        () => flashButtonLabel(button, "Press Ctrl C"),
      );
    });
  }
})();
