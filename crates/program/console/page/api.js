// Calls the console's server.

// The secret leaves the address bar, and lasts as long as the tab.
function takeSecret() {
  if (location.hash.length <= 1) return;
  sessionStorage.setItem("secret", location.hash.slice(1));
  history.replaceState(null, "", "/");
}

// Sends a request. A refusal throws an error with the API's reason.
async function request(path, body, signal) {
  const headers = { authorization: `Bearer ${sessionStorage.getItem("secret")}`, "content-type": "application/json" };
  const response = await fetch(path, { method: body ? "POST" : "GET", headers, body: body && JSON.stringify(body), signal });
  if (!response.ok) throw apiError(await response.json());
  return response;
}

const apiError = ({ error }) => Object.assign(new Error(error.message), { reason: error.reason });
const call = async (method, body) => (await request(`/twinsite.v1.${method}`, body)).json();

// Yields the objects of a response that has one on each line.
async function* lines(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let rest = "", chunk; !(chunk = await reader.read()).done; ) {
      const parts = (rest + chunk.value).split("\n");
      rest = parts.pop();
      for (const message of parts.map((line) => JSON.parse(line))) {
        if (message.error) throw apiError(message);
        yield message;
      }
    }
  } finally {
    reader.cancel().catch(() => {}); // the stream has already failed
  }
}

async function* stream(method, body) {
  yield* lines(await request(`/twinsite.v1.${method}`, body));
}

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
