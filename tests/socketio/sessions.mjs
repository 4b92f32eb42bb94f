// Sessions and logins of meeting.mjs, with the weaknesses of the meeting service:
//
// * Every page is behind the session store, `/health` too, and every request without a cookie creates a session.
// * The cookie is set only for HTTPS requests through a trusted proxy.
// * The Redis client has no error listener, so the process ends with its connection.
// * A participant whose session cannot be read is rejected for good.
// * A login reaches a meeting only on the instance that has the participant in memory. Its callback names no room.

import RedisStore from "connect-redis";
import express from "express";
import session from "express-session";
import { createClient } from "redis";

/** Wraps `servePage`. `peers` has the socket of each participant. */
export const withSessions = async ({ redisOptions, trustProxy, cookieSecret }, peers, servePage) => {
  // The endpoint may start at the same time, so errors are tolerated until the first connection.
  const client = createClient(redisOptions).on("error", () => {});
  await client.connect();
  client.removeAllListeners("error");

  const middleware = session({
    secret: cookieSecret,
    name: "edumeet.sid",
    resave: true,
    saveUninitialized: true,
    store: new RedisStore({ client }),
    cookie: { secure: true, httpOnly: true, maxAge: 60 * 60 * 1000 },
  });
  const app = express().set("trust proxy", trustProxy).use(middleware);
  app.get("/auth/login", ({ query: { peerId, user } }, response) => {
    response.redirect(`/auth/callback?state=${Buffer.from(JSON.stringify({ peerId, user })).toString("base64url")}`);
  });
  app.get("/auth/callback", (request, response) => {
    const { peerId, user } = JSON.parse(Buffer.from(request.query.state, "base64url"));
    Object.assign(request.session, { peerId, user });
    peers.get(peerId)?.emit("login", user);
    response.json({ user });
  });
  app.use(servePage);

  return {
    app,
    /** Socket.IO middleware. After a store error the request has no session. */
    load: (socket, next) => middleware(socket.request, {}, () => next()),
    /** Whether a socket may join. Only the participant's own session may replace an earlier socket. */
    admit: ({ request: { session: own } }, peerId) => {
      if (!own || (peers.has(peerId) && own.peerId !== peerId)) return false;
      own.peerId = peerId;
      own.save(() => {});
      return true;
    },
  };
};
