// A meeting instance with one room and a real mediasoup worker. The argument is its rendered `config.js`.
// Like edumeet 3, it uses Socket.IO 2, keeps one connection for each `peerId`, and closes the transports with that connection.

import http from "node:http";
import { createRequire } from "node:module";
import { fileURLToPath } from "node:url";
import { buildSync } from "esbuild";
import socketIo from "socket.io";

/** @param {string} file */
const beside = (file) => fileURLToPath(new URL(file, import.meta.url));
process.env.MEDIASOUP_WORKER_BIN = beside("mediasoup-worker");
const { createWorker } = await import("mediasoup");
const config = createRequire(import.meta.url)(process.argv[2]);
const router = await (await createWorker(config.mediasoup.worker)).createRouter(config.mediasoup.router);

const script = buildSync({ entryPoints: [beside("page.mjs")], bundle: true, format: "esm", write: false }).outputFiles[0].text;
const server = http.createServer((request, response) => {
  if (request.url === "/page.js") response.setHeader("content-type", "text/javascript").end(script);
  else if (request.url === "/") response.setHeader("content-type", "text/html").end(`<script type="module" src="page.js"></script>`);
  else response.writeHead(404).end();
});

/** The producer of each participant. @type {Map<unknown, string>} */
const speakers = new Map();
/** The newest connection of each participant. @type {Map<unknown, import("socket.io").Socket>} */
const peers = new Map();
socketIo(server, { cookie: false }).on("connection", (socket) => {
  const name = socket.handshake.query.peerId;
  peers.get(name)?.disconnect(true);
  peers.set(name, socket);

  /** @type {Record<string, import("mediasoup").types.WebRtcTransport>} */
  const transports = {};
  /** @param {string} method @param {(data: any) => Promise<unknown>} handle */
  const on = (method, handle) => socket.on(method, (data, reply) => handle(data).then(reply, console.error));
  on("capabilities", async () => router.rtpCapabilities);
  on("transport", async (side) => {
    const options = { ...config.mediasoup.webRtcTransport, enableUdp: true, enableTcp: true, preferUdp: true };
    const { id, iceParameters, iceCandidates, dtlsParameters } = (transports[side] = await router.createWebRtcTransport(options));
    return { id, iceParameters, iceCandidates, dtlsParameters };
  });
  on("secure", ({ side, dtlsParameters }) => transports[side].connect({ dtlsParameters }));
  on("produce", async (parameters) => {
    const { id } = await transports.send.produce(parameters);
    speakers.delete(name);
    for (const other of speakers.values()) socket.emit("speaker", other);
    speakers.set(name, id);
    socket.on("disconnect", () => speakers.get(name) === id && speakers.delete(name));
    socket.to("room").emit("speaker", id);
    await new Promise((joined) => socket.join("room", joined));
    return { id };
  });
  on("consume", async (options) => {
    const { id, producerId, kind, rtpParameters } = await transports.receive.consume(options);
    return { id, producerId, kind, rtpParameters };
  });
  socket.on("disconnect", () => Object.values(transports).forEach((transport) => transport.close()));
});
server.listen(config.listeningPort, config.listeningHost);
