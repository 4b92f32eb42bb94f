//! The default web cluster of `init`, with an application that keeps its state in memory.

use super::SOON;
use super::hosts::{DESK, are_possible};
use super::two_sites::{FLOATING, GRA, SBG, TwoSites, WITNESS};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use twinsite_tests::{in_namespace, is_reporting, retry};

const TIMEOUT: Duration = Duration::from_secs(2);
const NODE_PORT: u16 = 8_080;

/// The sites at which the application has served clients, without repetitions.
#[derive(Clone, Default)]
struct SiteHistory(Arc<Mutex<Vec<&'static str>>>);

impl SiteHistory {
    fn record(&self, site: &'static str) {
        let mut sites = self.0.lock().unwrap();
        if sites.last() != Some(&site) {
            sites.push(site);
        }
    }

    fn sites(&self) -> Vec<&'static str> {
        self.0.lock().unwrap().clone()
    }
}

/// Starts a site's copy of the application. It answers each request, and each byte on a WebSocket,
/// with the name of its site.
fn start_application(
    cluster: &TwoSites,
    host: &'static str,
    site: &'static str,
    history: &SiteHistory,
) {
    let bind = move || TcpListener::bind((host, 3_000)).unwrap();
    let listener = in_namespace(&cluster.0.namespace(host), bind);
    let history = history.clone();

    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let history = history.clone();
            std::thread::spawn(move || serve(&stream, site, &history));
        }
    });
}

fn serve(mut stream: &TcpStream, site: &'static str, history: &SiteHistory) -> io::Result<()> {
    let head = read_head(stream)?;
    if head.starts_with("GET /socket") {
        stream
            .write_all(b"HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")?;
        loop {
            stream.read_exact(&mut [0; 2])?;
            history.record(site);
            stream.write_all(&[&[0x81, 3], site.as_bytes()].concat())?;
        }
    }

    if head.starts_with("GET /page") {
        history.record(site);
    }
    write!(
        stream,
        "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\nSite: {site}\r\n\r\n"
    )
}

fn read_head(stream: &TcpStream) -> io::Result<String> {
    let mut head = String::new();
    let mut reader = BufReader::with_capacity(1, stream);
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head)
}

/// A client that keeps its cookie and its WebSocket for as long as it can.
struct Browser {
    namespace: String,
    address: SocketAddr,
    cookie: String,
    socket: Option<TcpStream>,
}

impl Browser {
    fn at(cluster: &TwoSites, address: SocketAddr) -> Self {
        Self {
            namespace: cluster.0.namespace(DESK),
            address,
            cookie: String::new(),
            socket: None,
        }
    }

    fn request(&self, path: &str, headers: &str) -> io::Result<(TcpStream, String)> {
        let address = self.address;
        let connect = move || TcpStream::connect_timeout(&address, TIMEOUT);
        let mut stream = in_namespace(&self.namespace, connect)?;
        stream.set_read_timeout(Some(TIMEOUT))?;

        let cookie = &self.cookie;
        write!(
            stream,
            "GET {path} HTTP/1.1\r\nHost: a\r\nCookie: {cookie}\r\n{headers}\r\n"
        )?;
        let head = read_head(&stream)?;
        Ok((stream, head))
    }

    /// Returns the sites that answer a page and a message.
    fn sites(&mut self) -> io::Result<[String; 2]> {
        let (_, head) = self.request("/page", "Connection: close\r\n")?;
        let header = |name| head.lines().find_map(|line| line.strip_prefix(name));
        if let Some(cookie) = header("set-cookie: ") {
            let pair = cookie.split(';').next().unwrap();
            pair.clone_into(&mut self.cookie);
        }
        let of_page = header("site: ").unwrap_or_default().to_owned();

        let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n";
        let mut socket = match self.socket.take() {
            Some(socket) => socket,
            None => self.request("/socket", upgrade)?.0,
        };
        let mut message = [0; 5];
        socket.write_all(&[0x81, 0])?;
        socket.read_exact(&mut message)?;
        self.socket = Some(socket);

        Ok([of_page, String::from_utf8_lossy(&message[2..]).into_owned()])
    }
}

#[track_caller]
fn expect_all_at(site: &str, browsers: &mut [Browser]) {
    retry(site, SOON, || {
        let found: Vec<_> = browsers.iter_mut().map(Browser::sites).collect();
        let is_there =
            |sites: &io::Result<[String; 2]>| sites.as_ref().is_ok_and(|it| *it == [site; 2]);
        let are_all_there = found.iter().all(is_there);
        are_all_there.then_some(()).ok_or(format!("{found:?}"))
    });
}

#[test]
fn all_clients_meet_at_one_site() {
    if !are_possible() {
        return;
    }

    let cluster = TwoSites::network();
    let init = format!(
        "twinsite init --service web --site gra={GRA} --site sbg={SBG} --witness wit={WITNESS} \
         --instance gra={GRA}:3000 --instance sbg={SBG}:3000 --floating-ip 203.0.113.10 \
         --interface eth1"
    );
    cluster.0.run(DESK, &init);
    cluster.install_files();

    let history = SiteHistory::default();
    start_application(&cluster, GRA, "gra", &history);
    start_application(&cluster, SBG, "sbg", &history);
    cluster.start();

    let at_node =
        |host: &str| Browser::at(&cluster, SocketAddr::new(host.parse().unwrap(), NODE_PORT));
    let mut browsers = vec![Browser::at(&cluster, FLOATING), at_node(SBG)];
    expect_all_at("gra", &mut browsers);

    println!("a switchover, with a kept WebSocket and a new client");
    let moved = cluster.ask(&["switchover", "--to", "sbg"]).assert_success();
    assert!(
        moved.out.contains("the application stays at gra"),
        "{moved:?}"
    );
    browsers.push(Browser::at(&cluster, FLOATING));
    expect_all_at("gra", &mut browsers);

    let held = cluster.ask(&["members", "wait", "gra-1"]);
    assert!(
        held.code == 1 && held.out.contains("application"),
        "{held:?}"
    );

    println!("the loss of the application's site");
    cluster.filter(GRA, "input", "iif != lo drop");
    cluster.filter(GRA, "output", "oif != lo drop");
    expect_all_at("sbg", &mut browsers);

    println!("its return, and that of the address");
    cluster.filter(GRA, "input", "");
    cluster.filter(GRA, "output", "");
    cluster.wait("all is well", |status| {
        is_reporting(status, "gra-1") && status["headline"]["severity"] == "good"
    });
    browsers.push(at_node(GRA));
    cluster.switch_to("gra");
    expect_all_at("sbg", &mut browsers);
    assert_eq!(history.sites(), ["gra", "sbg"]);
    let events = cluster.ask(&["events"]).out;
    assert!(events.contains("the application moved to sbg"), "{events}");

    println!("an emptied site");
    let emptied = cluster.ask(&["switchover", "--to", "gra", "--empty"]);
    assert!(
        emptied
            .assert_success()
            .out
            .contains("the application runs at gra")
    );
    expect_all_at("gra", &mut browsers);
}
