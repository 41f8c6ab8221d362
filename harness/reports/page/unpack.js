// Decodes the data that `compress_for_embedding_in_html` in templates.py embeds in a page as base64-encoded gzip.
"use strict";
window.Splitbrain = window.Splitbrain || {};
((page) => {
  /* Returns the decompressed text of the element with this id, or "" if the page has no such element. */
  page.readEmbeddedText = async (id) => {
    const element = document.getElementById(id);
    if (!element) return "";
    if (!window.DecompressionStream) {
      throw new Error("this browser is older than 2023 and cannot decompress the data in this page");
    }
    const bytes = Uint8Array.from(atob(element.textContent), (character) => character.charCodeAt(0));
    return new Response(new Blob([bytes]).stream().pipeThrough(new DecompressionStream("gzip"))).text();
  };
})(window.Splitbrain);
