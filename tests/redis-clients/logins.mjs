// Logins through express-session, with one Redis library and several versions of connect-redis.
//
//   node logins.mjs LIBRARY HOST:PORT CONNECT_REDIS_VERSION...
//
// `visit` counts a visit in each session, `reconnect` replaces the Redis connections, and `logout` destroys the sessions.
import session from "express-session";
import { once } from "node:events";
import { createServer } from "node:http";
import { connect, serve } from "./common.mjs";

const [library, address, ...versions] = process.argv.slice(2);
// An incompatible pair may throw anywhere. That is expected only while the test looks for the pairs that work.
const isProbe = Boolean(process.env.PROBE);
if (isProbe) process.on("uncaughtException", () => {}).on("unhandledRejection", () => {});

const open = async (user) => {
  const module = await import(`connect-redis-${user.version}`);
  const Store = user.version === "6" ? module.default(session) : (module.RedisStore ?? module.default);
  user.isLegacy = library === "redis-4" && user.version === "6";
  user.client = await connect(library, address, user.isLegacy);
  user.middleware = session({
    secret: "a secret of the tests",
    resave: false,
    saveUninitialized: false,
    store: new Store({ client: user.client }),
    cookie: { maxAge: 60 * 60 * 1000 },
  });
};
const users = versions.map((version) => ({ version, cookie: "" }));
for (const user of users) await open(user).catch((error) => (isProbe ? null : Promise.reject(error)));

const server = createServer((request, response) => {
  const [, index, action] = request.url.split("/");
  const respond = (error, visits) => response.end(JSON.stringify(error ? String(error.message) : visits));
  users[index].middleware(request, response, (error) => {
    if (error) return respond(error);
    if (action === "logout") return request.session.destroy((error) => respond(error, 0));
    const visits = (request.session.visits = (request.session.visits ?? 0) + 1);
    request.session.save((error) => respond(error, visits));
  });
}).listen(0, "127.0.0.1");
await once(server, "listening");

const each = async (action) => {
  const ask = async (user, index) => {
    const options = { headers: { cookie: user.cookie }, signal: AbortSignal.timeout(isProbe ? 4_000 : 30_000) };
    const response = await fetch(`http://127.0.0.1:${server.address().port}/${index}/${action}`, options);
    user.cookie = response.headers.get("set-cookie")?.split(";")[0] ?? user.cookie;
    return response.json();
  };
  return Promise.all(users.map((user, index) => ask(user, index).catch((error) => `no response: ${error.message}`)));
};
await serve({
  visit: () => each("visit"),
  logout: () => each("logout"),
  reconnect: async () => {
    for (const user of users) {
      // In legacy mode, `quit` is a plain command, after which the client does not expect the connection to close.
      await (user.isLegacy ? user.client.v4.quit() : user.client.quit());
      await open(user);
    }
    return [];
  },
});
