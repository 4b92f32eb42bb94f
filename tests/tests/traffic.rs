//! The proxy, rooms and media, as clients see them.

mod announced;
mod https;
mod media;
mod overload;
mod rooms;
mod sessions;
mod socketio;
mod traffic_faults;
