// The theme matches every word of a query as a prefix, so in "how do I uninstall", "do" would
// match "Docker" and "documents". Drop such filler words before the query reaches the search worker.
{
  const FILLER = new Set(
    `a an and are at be by can do does for from how i if in is it me my of on or should that the
     there this to was what when where which with you your`.split(/\s+/),
  );
  const postMessage = Worker.prototype.postMessage;
  Worker.prototype.postMessage = function (message) {
    if (typeof message.data === "string") {
      // Colons and leading dashes are search operators, but users paste them in errors and flags.
      const words = message.data.toLowerCase().split(/[\s?:,-]+/);
      const query = words.filter((word) => word && !FILLER.has(word)).join(" ");
      message = { ...message, data: query || message.data };
    }
    postMessage.call(this, message);
  };
}
