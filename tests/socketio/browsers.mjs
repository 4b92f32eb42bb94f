// Participants that behave like browsers: HTTPS, cookies, logins, and the real Socket.IO clients with their default timeouts.
//
//   node browsers.mjs --url https://127.0.0.10:8443 --ca ca.pem --versions 2,4 --from ADDRESS,ADDRESS,…
//
// Reads one command a line, and answers each with one line of JSON: the state of all participants.
//
//   join ROOM   a new participant logs in and joins
//   leave       the newest participant leaves
//   login N     participant N logs in again as a new user, from another address
//   speak       each participant forgets what it has heard, and says a word
//   state       nothing

import { once } from "node:events";
import { readFileSync } from "node:fs";
import { Agent, get } from "node:https";
import { getPriority, setPriority } from "node:os";
import { createInterface } from "node:readline";
import { createSecureContext } from "node:tls";
import { parseArgs } from "node:util";
import io4 from "socket.io-client";
import io2 from "socket.io-client-2";

const text = { type: "string" };
const { values: options } = parseArgs({ options: { url: text, ca: text, versions: text, from: text } });
const clients = options.versions.split(",").map((version) => ({ 2: io2, 4: io4 })[version]);
const addresses = options.from.split(",");
const secureContext = createSecureContext({ ca: readFileSync(options.ca) });
let serial = 0;

// Real browsers have their own processors. These share them with nodes, which raise their priority where that is permitted.
try {
  setPriority(getPriority() - 10);
} catch {
  // The nodes cannot raise theirs either.
}

/** The connections of one browser, with its cookies. */
class Browser extends Agent {
  cookies = new Map();

  constructor() {
    super({ secureContext, servername: "localhost" });
    this.changeAddress();
  }

  changeAddress() {
    addresses.push(addresses.shift());
    this.options.localAddress = addresses[0];
  }

  addRequest(request, ...rest) {
    request.setHeader("cookie", [...this.cookies.values()].join("; "));
    const store = ({ headers }) => {
      for (const line of headers["set-cookie"] ?? []) this.cookies.set(line.split("=", 1)[0], line.split(";", 1)[0]);
    };
    request.prependListener("response", store).prependListener("upgrade", store);
    super.addRequest(request, ...rest);
  }

  async open(path) {
    const [response] = await once(get(options.url + path, { agent: this }), "response");
    await once(response.resume(), "end");
    if (response.headers.location) await this.open(response.headers.location);
    else if (response.statusCode !== 200) throw new Error(`${path}: ${response.statusCode}`);
  }
}

const logIn = ({ browser, state }) => {
  state.login = `user-${(serial += 1)}`;
  return browser.open(`/auth/login?peerId=${state.id}&roomId=${state.room}&user=${state.login}`);
};

const participants = [];
let word = 0;

const join = async (room) => {
  const browser = new Browser();
  const state = { id: `p${(serial += 1)}`, room, disconnects: 0, absence_ms: 0, rejected: false, heard: 0 };
  await logIn({ browser, state });
  const io = clients[participants.length % clients.length];
  const socket = io(options.url, { query: { roomId: room, peerId: state.id }, forceNew: true, agent: browser });
  let left = null;
  socket.on("welcome", ({ instance, meeting, user, announcedIp }) => {
    Object.assign(state, { instance, meeting, user, announced: announcedIp, absence_ms: left ? Date.now() - left : 0 });
    left = null;
  });
  socket.on("disconnect", (reason) => {
    left ??= Date.now();
    Object.assign(state, { meeting: null, disconnects: state.disconnects + 1, rejected: reason === "io server disconnect" });
  });
  socket.on("login", (user) => Object.assign(state, { user }));
  socket.on("said", (said) => Object.assign(state, { heard: state.heard + (said.word === word) }));
  participants.push({ browser, state, socket });
};

const commands = {
  join,
  leave: () => void participants.pop().socket.close(),
  login: (index) => {
    participants[index].browser.changeAddress();
    return logIn(participants[index]);
  },
  speak: () => {
    word += 1;
    for (const { state, socket } of participants) {
      state.heard = 0;
      socket.emit("say", word);
    }
  },
  state: () => {},
};

for await (const line of createInterface({ input: process.stdin })) {
  const [command, argument] = line.split(" ");
  await commands[command](argument);
  const isWebSocket = (socket) => socket.io.engine?.transport?.name === "websocket";
  console.log(JSON.stringify(participants.map(({ state, socket }) => ({ ...state, websocket: isWebSocket(socket) }))));
}
process.exit(0);
