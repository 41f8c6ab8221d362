// Wraps Zensical's search worker. The build puts the worker's code before this file, as SEARCH_WORKER_SOURCE.

const FILLER_WORDS = /(?<!\S)(a|an|are|as|can|do|does|has|have|how|i|is|must|my|should|the|to|what|why)\s+|\?/gi;

window.Worker = class extends Worker {
  // Browsers refuse to start a worker from a `file:` URL.
  constructor() {
    super(URL.createObjectURL(new Blob([SEARCH_WORKER_SOURCE])));
  }

  // A result must have every word of the query, so a whole question would find nothing.
  postMessage(message) {
    if (typeof message.data?.input === "string") {
      message = { ...message, data: { ...message.data, input: message.data.input.replace(FILLER_WORDS, "") } };
    }
    super.postMessage(message);
  }
};
