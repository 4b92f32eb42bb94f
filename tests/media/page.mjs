// A participant. Like edumeet 3, it begins by polling, closes all media with its connection, and joins again after Socket.IO's default delay.

import { Device } from "mediasoup-client";
import io from "socket.io-client";

const [track] = (await navigator.mediaDevices.getUserMedia({ audio: { echoCancellation: false, noiseSuppression: false } })).getAudioTracks();
const socket = io({ query: { roomId: "call", peerId: `${Math.random()}` } });
/** @param {string} method @param {unknown} data @returns {Promise<any>} */
const request = (method, data) => new Promise((resolve) => socket.emit(method, data, resolve));
/** @param {number} milliseconds */
const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));
const device = new Device();
/** @type {Record<string, import("mediasoup-client").types.Transport>} */
let transports = {};
let joins = 0, joinedAt = 0, silence = 0, silences = 0, path = "", heardAt = Date.now(), steadySince = Infinity;

socket.on("connect", async () => {
  joins += 1;
  joinedAt = Date.now();
  if (!device.loaded) await device.load({ routerRtpCapabilities: await request("capabilities", null) });
  for (const side of ["send", "receive"]) {
    const options = await request("transport", side);
    transports[side] = side === "send" ? device.createSendTransport(options) : device.createRecvTransport(options);
    transports[side].on("connect", ({ dtlsParameters }, done) => socket.emit("secure", { side, dtlsParameters }, done));
  }
  transports.send.on("produce", (parameters, done) => socket.emit("produce", parameters, done));
  // With DTX, a quiet microphone would look like a gap.
  await transports.send.produce({ track, stopTracks: false, codecOptions: { opusDtx: false } });
});
socket.on("speaker", async (/** @type {string} */ producerId) => {
  await transports.receive.consume(await request("consume", { producerId, rtpCapabilities: device.rtpCapabilities }));
});
socket.on("disconnect", () => {
  for (const transport of Object.values(transports)) transport.close();
  [transports, steadySince] = [{}, Infinity];
});

/** The packets of each stream so far. @type {Map<string, number>} */
const packets = new Map();
setInterval(async () => {
  const report = await transports.receive?.getStats();
  report?.forEach((entry) => {
    if (entry.type !== "inbound-rtp" || entry.packetsReceived <= (packets.get(entry.id) ?? 0)) return;
    packets.set(entry.id, entry.packetsReceived);
    // Firefox marks the pair, and Chromium names it.
    const pair = [...report.values()].find((it) => it.selected) ?? report.get(report.get(entry.transportId).selectedCandidatePairId);
    const server = report.get(pair.remoteCandidateId);
    const now = Date.now();
    // Shorter gaps come from the interval of these reports.
    if (now - heardAt > 250) silences += now - heardAt;
    [path, silence, heardAt, steadySince] = [`${server.protocol} ${server.address}`, Math.max(silence, now - heardAt), now, Math.min(steadySince, now)];
  });
}, 40);

/**
 * Waits for 3 s of sound, and reports on the time since the last report.
 * @param {string} order `join` first waits for a new connection, and `close` also causes one.
 */
async function report(order) {
  if (order === "close") /** @type {any} */ (socket.io).engine.close();
  const began = Date.now();
  const hears = () => (joins > 0 || order === "stay") && heardAt - Math.max(steadySince, began) > 3000;
  while (!hears() && Date.now() - began < 70000) await sleep(100);
  // Media outlasts a stalled WebSocket by most of a minute.
  const signals = await Promise.race([request("capabilities", null), sleep(5000)]).then(Boolean);
  const result = { hears: hears() && signals, joins, joinedAt, silence, silences, path };
  joins = silence = silences = 0;
  return result;
}
Object.assign(window, { report });
