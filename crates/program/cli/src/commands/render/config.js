// config.js of the meeting server (edumeet 3, multiparty-meeting), for the instance `%NAME%`.
// Made by `twinsite render config-js %NAME%`. What else you configure belongs in `config.own.js` beside this file.
// In edumeet 3.5, both belong in `server/config`, and take effect after `yarn build` and a restart. The unit that
// `twinsite deploy` installs puts this file in its place by itself.
'use strict';

const crypto = require('crypto');
const dgram = require('dgram');
const fs = require('fs');
const http = require('http');
const os = require('os');

const UPSTREAM = %UPSTREAM%;
const ANNOUNCED_FILE = %ANNOUNCED_FILE%;
const ENDPOINT = %ENDPOINT%; // where the node of this host tells the same over HTTP; null for nowhere
const NODES = %TRUST_PROXY%;
const REDIS = %REDIS%;
const ADDRESS = %ADDRESS%; // of this instance; null if cluster.toml has a name
const SITE_ADDRESS = %SITE_ADDRESS%;
const FLOATING_IPS = %FLOATING_IPS%;
const HAS_SECOND_ENTRANCE = %HAS_SECOND_ENTRANCE%;
const ANY = %LISTEN_ANY%;
// No other instance has these ports at the same address.
const MEDIA_PORTS = { first: %RTC_MIN%, last: %RTC_MAX% };
const SHARED_COOKIE_SECRET = %COOKIE_SECRET%; // of all instances; null if the cluster has none

let own = {};
try {
  if (fs.existsSync(`${__dirname}/config.own.js`)) own = require('./config.own.js');
} catch (error) {
  // The server would hide an exception, and start with its defaults.
  console.error(`config.js: correct ${__dirname}/config.own.js, which does not load: ${String(error).split('\n')[0]}`);
  process.exit(1);
}

// --- announcedIp -------------------------------------------------------------------------------------------------------

// What the endpoint said last: for a container that does not have the file.
let told = null;
let nodeIsLost = false;
// Whether the owner of a floating IP forwards media to ADDRESS. The endpoint keeps this up to date.
let forwarded = %FORWARDED%;
// When a participant last got each address.
const handedOut = new Map();

/** @returns {string | null} */
function wantedIp() {
  try {
    const text = fs.readFileSync(ANNOUNCED_FILE, 'utf8').trim();
    if (text) return text;
  } catch (error) {
    // Not there yet, or not in this container.
  }
  return told;
}

/** @param {string | null} address */
function isLocal(address) {
  try {
    return Object.values(os.networkInterfaces()).flat().some((own) => own.address === address);
  } catch (error) {
    return false; // a sandbox hides the interfaces
  }
}

/** The file may be outdated, and a floating IP that has left would give a silent meeting. @returns {string | null} */
function announcedIp() {
  const wanted = wantedIp();
  if (forwarded || !SITE_ADDRESS || !FLOATING_IPS.includes(wanted)) return wanted;
  const isElsewhere = !process.env.MEDIA_FORWARDED && !isLocal(wanted) && isLocal(ADDRESS);
  return nodeIsLost || isElsewhere ? SITE_ADDRESS : wanted;
}

/** Browsers ignore an answer from another address, so bind to where the packets arrive. @param {string | null} announced */
function listenIp(announced) {
  const isTranslated = (forwarded || process.env.MEDIA_FORWARDED) && FLOATING_IPS.includes(announced);
  const arrival = isTranslated ? ADDRESS : announced;
  return isLocal(arrival) ? arrival : ANY;
}

// Waits for changes, and tells the node with every question what this process announces. Keeps no process alive.
let revision = '';
function ask() {
  const announces = announcedIp();
  const query = new URLSearchParams({ upstream: UPSTREAM, after: revision, wait: '30s', announces: announces || '' });
  const watch = setInterval(() => announcedIp() !== announces && again(0), 1000).unref();
  let over = false;
  /** @param {number} pause */
  const again = (pause, failed = false) => {
    if (over) return;
    over = true;
    nodeIsLost = failed ? told !== null : nodeIsLost;
    revision = failed ? '' : revision;
    clearInterval(watch);
    request.destroy();
    setTimeout(ask, pause).unref();
  };
  const options = { ...ENDPOINT, path: `/v1/announced-ip?${query}`, agent: false, timeout: 45000 };
  const request = http.get(options, (response) => {
    let body = '';
    response.setEncoding('utf8');
    response.on('data', (part) => { body += part; });
    response.on('error', () => again(1000, true));
    response.on('end', () => {
      try {
        if (response.statusCode !== 200) return again(1000, true);
        ({ announcedIp: told, revision, forwarded = forwarded } = JSON.parse(body));
        nodeIsLost = false;
        listenForProbes();
        return again(100);
      } catch (error) {
        return again(1000, true);
      }
    });
  });
  request.on('socket', (socket) => socket.unref());
  request.on('timeout', () => request.destroy());
  request.on('error', () => again(1000, true));
}
if (ENDPOINT) ask();

// --- media ports -------------------------------------------------------------------------------------------------------

// The last port of this instance answers nodes that ask whether media reaches it. Never with more than was asked.
/** @param {string} question @param {string} sender */
function probeAnswer(question, sender) {
  const asked = /^twinsite-(media|stale|cookies) 1 ([0-9a-f]{16})(?= *$)/.exec(question);
  if (!asked) return null;
  if (asked[1] === 'media') return `${asked[0]} ${UPSTREAM}`;
  if (!NODES.split(', ').includes(sender)) return null;
  // The nodes compare the instances' cookie secrets by a digest.
  if (asked[1] === 'cookies') {
    return `${asked[0]} ${crypto.createHmac('sha256', asked[2]).update(String(cookieSecret)).digest().readUIntBE(0, 6)}`;
  }
  // Milliseconds since a participant got an address that no longer works. Later ones need not reconnect.
  const stale = [ ...handedOut ].filter(([ address ]) => address !== SITE_ADDRESS && address !== announcedIp());
  return `${asked[0]} ${Math.floor(1000 * (process.uptime() - Math.max(0, ...stale.map(([ , at ]) => at))))}`;
}

// The sockets are bound like those for media, so that their answers take the same way.
const probed = new Set();
function listenForProbes() {
  for (const address of [ ANY, ...FLOATING_IPS.map(listenIp) ]) {
    if (probed.has(address)) continue;
    probed.add(address);
    const probe = dgram.createSocket({ type: address.includes(':') ? 'udp6' : 'udp4', reuseAddr: true });
    probe.on('error', () => probe.close(() => probed.delete(address)));
    probe.on('message', (question, from) => {
      const answer = from.port && probeAnswer(question.toString('latin1'), from.address);
      if (answer && answer.length <= question.length) probe.send(answer, from.port, from.address, () => {});
    });
    probe.bind(%PROBE_PORT%, address, () => probe.unref());
  }
}
listenForProbes();
setInterval(listenForProbes, 1000).unref();

// --- trusted proxies ---------------------------------------------------------------------------------------------------

// Warns once if a node's probe comes from an address outside `trustProxy`. The server sets no login cookie through that node.
let warned = own.trustProxy !== undefined;
function checkSource({ request, socket }) {
  if (warned || !/^twinsite\//.test(request.headers['user-agent'])) return;
  const source = (socket.remoteAddress || '').replace(/^::ffff:/, '');
  const names = /^(127\.|::1$)/.test(source) ? [ source, 'loopback' ] : [ source ];
  if (!source || NODES.split(', ').some((node) => names.includes(node))) return;
  warned = true;
  console.warn(`config.js: a node connects from ${source}, which is not trusted, so logins through it are lost; ` +
    `write trustProxy: '${NODES}, ${source}' in config.own.js`);
}
try {
  require('diagnostics_channel').subscribe('http.server.request.start', checkSource);
} catch (error) {
  // Node.js before 16.17 has no such channel.
}

// --- Socket.IO ---------------------------------------------------------------------------------------------------------

// With this heartbeat, a participant leaves a silent entrance after 10 s, and not after 45 s. Participants leave up to one
// interval apart, and hear nothing of each other in that time. `shortHeartbeat` in config.own.js switches it on or off.
const isHeartbeatChosen = typeof own.shortHeartbeat === 'boolean';
if (!isHeartbeatChosen && own.shortHeartbeat !== undefined) {
  console.warn('config.js: shortHeartbeat in config.own.js is ignored; write true or false, without quotes');
}
const isHeartbeatShort = isHeartbeatChosen ? own.shortHeartbeat : HAS_SECOND_ENTRANCE;
const heartbeat = isHeartbeatShort ? { pingInterval: 1000, pingTimeout: 9000 } : {};

// A client abandons a handshake after 20 s, but the request still arrives when the address has moved. Socket.IO 2 reports it
// as a connection, and the server then ends the participant's live one. Only a live client polls again, which emits `drain`.
// Later versions wait for the client without this help, and an abandoned WebSocket is closed.
function waitForNextPoll({ conn: { transport } }, admit) {
  if (transport.name === 'polling') transport.once('drain', () => admit());
  else admit();
}

// The server has no setting for either, so both are added where Socket.IO 2 or 4 starts, which must be after this file.
try {
  // This file may be a link to a folder outside the server.
  const paths = [ require.main && require.main.path, __dirname, process.cwd() ].filter(Boolean);
  const socketIo = require(require.resolve('socket.io', { paths }));
  const isVersion2 = !socketIo.Server;
  const server = (socketIo.Server || socketIo).prototype;
  const attach = server.attach;
  server.attach = server.listen = function (target, options) {
    // Behind a slower middleware, or behind itself, this one would miss the poll.
    if (isVersion2 && !this.sockets.fns.includes(waitForNextPoll)) this.sockets.fns.unshift(waitForNextPoll);
    // In version 4, the options of the constructor win.
    if (this.opts) Object.assign(this.opts, heartbeat);
    return attach.call(this, target, { ...options, ...heartbeat });
  };
} catch (error) {
  console.warn(`config.js: Socket.IO does not load from ${__dirname}, so its heartbeat stays long, ` +
    "and a failover may end a participant's meeting; put this file into the server's folder");
}

// --- what the server reads ---------------------------------------------------------------------------------------------

// The cluster's secret wins: with another one, a failover would log everybody out.
const ownCookieSecret = own.cookieSecret || process.env.COOKIE_SECRET;
const cookieSecret = SHARED_COOKIE_SECRET || ownCookieSecret;
if (ownCookieSecret && ownCookieSecret !== cookieSecret) {
  console.warn('config.js: COOKIE_SECRET and cookieSecret are ignored; ' +
    "to choose the secret of all instances, write it into cookie.secret in the cluster's folder, and deploy");
}
if (!cookieSecret) {
  // The server would hide an exception, and start with its defaults.
  console.error('config.js: set COOKIE_SECRET (or cookieSecret in config.own.js), the same for all instances: ' +
    'whoever is moved to another one would have to log in again');
  process.exit(1);
}

const ownMediasoup = own.mediasoup || {};

/**
 * The server divides the ports equally among its workers. It fills a worker up to `routerScaleSize` participants before it
 * spreads a room, and refuses whoever gets a worker without ports. So there are only as many workers as can be filled.
 * @returns {number}
 */
function numWorkers() {
  const threads = os.cpus().length || 1;
  const participants = own.routerScaleSize || 40;
  const ports = MEDIA_PORTS.last - MEDIA_PORTS.first;

  // A participant takes two ports, and two more during a reconnect. A worker also takes one for each pipe to another.
  const portsNeeded = (/** @type {number} */ workers) => 4 * participants + workers - 1;
  let most = 1;
  while (Math.floor(ports / (most + 1)) >= portsNeeded(most + 1)) most++;

  const wanted = ownMediasoup.numWorkers;
  if (wanted > most) {
    console.warn(`config.js: the media ports suffice for ${most} workers, and not for ${wanted}; ` +
      'enlarge `media.ports` in cluster.toml, or lower routerScaleSize in config.own.js');
  }
  return Math.min(wanted >= 1 ? Math.floor(wanted) : threads, most);
}

module.exports = {
  ...own,

  // Only this file may say it: in config.yaml or config.json the server takes it for a mistake and ends.
  behindReverseProxy : true,
  // %HTTP_ONLY_WHY%
  httpOnly              : %HTTP_ONLY%,
  listeningHost         : %LISTEN_HOST%,
  listeningPort         : %LISTEN_PORT%,
  listeningRedirectPort : 0, // none; `null` is refused
  // The nodes. Without it every client has a node's address, and no login is kept: the cookie is for HTTPS only.
  trustProxy            : own.trustProxy === undefined ? NODES : own.trustProxy,
  cookieSecret,

  // node-redis 3 reads the address beside `socket`, and later versions read it inside. The server knows no Sentinels, and
  // ends when this connection is closed: name an address that stays.
  redisOptions : own.redisOptions || {
    host     : REDIS.host,
    port     : REDIS.port,
    ...(REDIS.tls && { tls: {} }),
    socket   : REDIS,
    password : process.env.REDIS_PASSWORD || undefined,
    // Without this option, node-redis 3 ends the server if it starts while there is no primary.
    no_ready_check : true
  },

  // The server puts this object in place of its own one, and does not merge them: it must be complete.
  mediasoup : {
    numWorkers : numWorkers(),
    worker     : {
      logLevel   : 'warn',
      logTags    : [ 'info', 'ice', 'dtls', 'rtp', 'srtp', 'rtcp' ],
      ...ownMediasoup.worker,
      rtcMinPort : MEDIA_PORTS.first,
      rtcMaxPort : MEDIA_PORTS.last
    },
    router : {
      mediaCodecs : [
        { kind: 'audio', mimeType: 'audio/opus', clockRate: 48000, channels: 2 },
        { kind: 'video', mimeType: 'video/VP8', clockRate: 90000, parameters: { 'x-google-start-bitrate': 1000 } },
        { kind       : 'video', mimeType   : 'video/VP9', clockRate  : 90000,
          parameters : { 'profile-id': 2, 'x-google-start-bitrate': 1000 } },
        { kind       : 'video', mimeType   : 'video/h264', clockRate  : 90000,
          parameters : { 'packetization-mode'      : 1, 'profile-level-id'        : '4d0032',
            'level-asymmetry-allowed' : 1, 'x-google-start-bitrate'  : 1000 } },
        { kind       : 'video', mimeType   : 'video/h264', clockRate  : 90000,
          parameters : { 'packetization-mode'      : 1, 'profile-level-id'        : '42e01f',
            'level-asymmetry-allowed' : 1, 'x-google-start-bitrate'  : 1000 } }
      ],
      ...ownMediasoup.router
    },
    webRtcTransport : {
      initialAvailableOutgoingBitrate : 1000000,
      maxIncomingBitrate              : 1500000,
      ...ownMediasoup.webRtcTransport,
      // A getter: it is read anew for every transport, so that an address changes without a restart. Copied into a plain
      // object it would stand still.
      listenIps : [ {
        get ip() { return listenIp(announcedIp()); },
        get announcedIp() {
          const address = announcedIp();
          handedOut.set(address, process.uptime());
          return address;
        }
      } ]
    }
  }
};
