// A meeting instance on real Socket.IO, with the contract and the options of the sample one (`twinsite meeting-instance`).
// Rooms live in the memory of this process and nowhere else, as in the meeting service. Beside that contract a page shows the
// request as it came here, `/hang-up` answers nothing, and bytes can be given to a room.
//
//   node meeting.mjs --listen 10.0.0.5:3443 --name gra-meet-1 --announced-file PATH [--answers-file PATH] [--exit-with-stdin]
//                    [--socket-io 2|4] [--redis HOST:PORT] [--config config.js]
//
// With a Redis it is as strict as the meeting service: see sessions.mjs. With --config it takes the Redis, the trusted proxies and
// `announcedIp` from the output of `twinsite render config-js`, and has no `/announced`.

import { randomUUID } from "node:crypto";
import { readFile, stat } from "node:fs/promises";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";

const NAME_BYTES_MAX = 256;
const FILE_BYTES_MAX = 256;
const MESSAGE_BYTES_MAX = 64 * 1024;
const ROOMS_MAX = 10_000;
const PEERS_PER_ROOM_MAX = 500;
/** Time for which an empty room and a disconnected participant are kept. */
const LINGER_MS = 10_000;
const SCRIPT_PATH = "/socket.io/socket.io.js";
/** How late slow answers are: later than any probe waits. */
const SLOW_MS = 1_500;
/** How long the last byte of a truncated answer is waited for. */
const LAST_BYTE_MS = 60_000;

const { values: options } = parseArgs({
  options: {
    listen: { type: "string" },
    name: { type: "string" },
    "announced-file": { type: "string" },
    "answers-file": { type: "string" },
    "socket-io": { type: "string", default: "4" },
    redis: { type: "string" },
    config: { type: "string" },
    "exit-with-stdin": { type: "boolean", default: false },
  },
});
const place = options.listen?.match(/^(?:\[([0-9a-f:.]+)\]|([0-9.]+)):(\d+)$/i);
if (!place || !options.name || !options["announced-file"]) {
  console.error("meeting.mjs: --listen ADDRESS:PORT, --name NAME and --announced-file FILE are required");
  process.exit(2);
}

const require = createRequire(import.meta.url);
const socketIo = require(options["socket-io"] === "2" ? "socket.io-2" : "socket.io");

/** config.js adapts the package `socket.io` of the working folder, which must be the chosen version. */
const loadConfig = (path) => {
  require.cache[require.resolve("socket.io")] ??= require.cache[require.resolve("socket.io-2")];
  const folder = process.cwd();
  process.chdir(fileURLToPath(new URL(".", import.meta.url)));
  const loaded = require(path);
  process.chdir(folder);
  return loaded;
};
const config = options.config && loadConfig(resolve(options.config));

/** Rooms by name. A room that starts again has a new id. */
const rooms = new Map();
/** The newest socket of each participant. */
const peers = new Map();
/** How often somebody has looked whether this instance is well, and where last; who comes through a proxy is no such one. */
const probes = { count: 0, path: null };

/** What a small file says at this moment. */
const told = async (path) => {
  try {
    if (!path || (await stat(path)).size > FILE_BYTES_MAX) return null;
    return (await readFile(path, "utf8")).trim() || null;
  } catch {
    return null;
  }
};

/** The service copies these options for each new transport. */
const announced = () =>
  config ? { ...config.mediasoup.webRtcTransport }.listenIps[0].announcedIp : told(options["announced-file"]);

/** Answers as the file says: `slow`, `errors`, `wrong` and `truncated` are what broken servers do. */
const answer = async (response, how, body) => {
  if (how === "slow") await new Promise((done) => setTimeout(done, SLOW_MS));
  const wrong = { errors: { error: "out of order" }, wrong: { status: "error" } }[how];
  const bytes = Buffer.from(JSON.stringify(wrong ?? body));
  response.writeHead(how === "errors" ? 500 : 200, {
    "content-type": "application/json",
    "content-length": bytes.length,
    "cache-control": "no-store",
    server: "meeting.mjs",
    "content-security-policy": "default-src 'self'",
  });
  if (how === "truncated") {
    response.write(bytes.subarray(0, -1));
    setTimeout(() => response.destroy(), LAST_BYTE_MS).unref();
  } else {
    response.end(bytes);
  }
};

/** What a page is about: who answers, and the request as it came here. */
const page = ({ method, url, httpVersion, headers }) => ({
  page: "a meeting instance for tests; rooms are at /socket.io/",
  instance: options.name,
  probes,
  request: { method, url, httpVersion, headers },
});

const servePage = async (request, response) => {
  const path = request.url.split("?", 1)[0];
  if (path === "/hang-up") {
    request.socket.destroy();
    return;
  }
  // A drill looks there for itself, and must see what is so.
  const how = path === "/announced" ? null : await told(options["answers-file"]);
  const counts = { rooms: rooms.size, peers: peers.size };
  const health = { status: "ok", instance: options.name, timestamp: new Date().toISOString(), ...counts };
  const bodies = { "/health": health, "/announced": config ? null : { announcedIp: await announced() } };
  await answer(response, how, bodies[path] ?? page(request));
};

const startSessions = async () => {
  const { withSessions } = await import("./sessions.mjs");
  const defaults = { redisOptions: { url: `redis://${options.redis}` }, trustProxy: true, cookieSecret: "of the tests" };
  return withSessions(config ?? defaults, peers, servePage);
};
const sessions = options.redis && (await startSessions());
const http = createServer(sessions?.app ?? servePage);

const fits = (name) => typeof name === "string" && name !== "" && Buffer.byteLength(name) <= NAME_BYTES_MAX;
const hasPlace = (room) =>
  rooms.has(room) ? rooms.get(room).members.size < PEERS_PER_ROOM_MAX : rooms.size < ROOMS_MAX;

const io = socketIo(http, {
  maxHttpBufferSize: MESSAGE_BYTES_MAX,
  allowEIO3: true,
});
if (sessions) io.use(sessions.load);

// Socket.IO serves its script before the application. This listener counts those probes too, and breaks them on request.
const [serve] = http.listeners("request");
http.removeAllListeners("request").on("request", async (request, response) => {
  const path = request.url.split("?", 1)[0];
  if (path !== "/announced" && !request.headers["x-forwarded-for"]) {
    probes.count += 1;
    probes.path = path;
  }
  const how = path === SCRIPT_PATH ? await told(options["answers-file"]) : null;
  if (how && how !== "well") await answer(response, how, {});
  else serve.call(http, request, response);
});

io.on("connection", async (socket) => {
  const { roomId: room, peerId: peer } = socket.handshake.query;
  if (!fits(room) || !fits(peer) || !hasPlace(room) || (sessions && !sessions.admit(socket, peer))) {
    socket.disconnect(true);
    return;
  }
  const meeting = rooms.get(room) ?? { id: randomUUID(), members: new Set() };
  rooms.set(room, meeting);
  meeting.members.add(socket.id);
  // As in edumeet 3, a participant has one connection. The client of the earlier one does not reconnect.
  peers.get(peer)?.disconnect(true);
  peers.set(peer, socket);
  const forget = () => {
    meeting.members.delete(socket.id);
    if (meeting.members.size === 0) rooms.delete(room);
    if (peers.get(peer) === socket) peers.delete(peer);
  };
  socket.on("disconnect", () => setTimeout(forget, LINGER_MS));
  socket.on("say", (word) => {
    if (Number.isSafeInteger(word)) io.to(room).emit("said", { from: peer, word, instance: options.name });
  });
  socket.on("give", (bytes) => {
    if (Buffer.isBuffer(bytes)) io.to(room).emit("given", { from: peer, bytes, instance: options.name });
  });
  socket.on("how-do-i-look", (reply) => {
    if (typeof reply === "function") reply(socket.handshake.headers);
  });
  await socket.join(room);
  const user = socket.request.session?.user ?? null;
  socket.emit("welcome", { instance: options.name, meeting: meeting.id, user, announcedIp: await announced() });
});

http.on("error", (error) => {
  console.error(`meeting.mjs: cannot listen on ${options.listen}: ${error.message}`);
  process.exit(1);
});
http.listen({ host: place[1] ?? place[2], port: Number(place[3]) }, () => process.send?.(http.address().port));

if (options["exit-with-stdin"]) {
  process.stdin.on("end", () => process.exit(0)).resume();
}
