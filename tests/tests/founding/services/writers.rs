//! Two servers pass the probe of a route with `primary_only`, as in Galera.

use super::append;
use crate::founding::SOON;
use crate::founding::hosts::{DESK, are_possible};
use crate::founding::two_sites::{FLOATING, GRA, SBG, TwoSites};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread::spawn;
use twinsite_tests::{in_namespace, wait_until};

const PORT: u16 = 3306;

/// Starts a server that answers each byte with its letter.
fn start_server(sites: &TwoSites, host: &'static str, letter: u8) {
    let listener = in_namespace(&sites.0.namespace(host), move || {
        TcpListener::bind((host, PORT)).unwrap()
    });
    let serve = move |mut stream: TcpStream| {
        while stream.read_exact(&mut [0]).is_ok() && stream.write_all(&[letter]).is_ok() {}
    };
    spawn(move || {
        for stream in listener.incoming().flatten() {
            spawn(move || serve(stream));
        }
    });
}

fn connect(sites: &TwoSites) -> TcpStream {
    let stream = in_namespace(&sites.0.namespace(DESK), || {
        TcpStream::connect((FLOATING.ip(), PORT)).unwrap()
    });
    stream.set_read_timeout(Some(SOON)).unwrap();
    stream
}

fn server_of(mut session: &TcpStream) -> Option<u8> {
    let mut letter = [0];
    session.write_all(&letter).ok()?;
    session.read_exact(&mut letter).ok()?;
    Some(letter[0])
}

#[test]
fn a_former_process_and_the_next_owner_use_one_writer() {
    if !are_possible() {
        return;
    }

    let sites = TwoSites::new(|spec| {
        let mut sections = format!(
            "[[tcp_route]]\n\
             name = 'db'\n\
             port = {PORT}\n\
             upstreams = ['db-gra', 'db-sbg']\n\
             primary_only = true\n"
        );
        for (site, host) in [("gra", GRA), ("sbg", SBG)] {
            sections += &format!(
                "[[upstream]]\n\
                 name = 'db-{site}'\n\
                 site = '{site}'\n\
                 address = '{host}:{PORT}'\n\
                 protocol = 'tcp'\n"
            );
        }
        spec.floating_ips[0].ports.push(PORT);
        append(spec, &sections);
    });
    start_server(&sites, GRA, b'g');
    start_server(&sites, SBG, b's');
    let sites = sites.serving();

    let kept = connect(&sites);
    assert_eq!(server_of(&kept), Some(b'g'));
    sites.0.run(GRA, "systemctl reload twinsite-node");
    sites.wait("all is well", |status| {
        status["headline"]["severity"] == "good"
    });
    let new = connect(&sites);
    assert_eq!([&kept, &new].map(server_of), [Some(b'g'); 2]);

    let list = sites.ask(&["upstream", "list"]).out;
    assert!(list.contains("healthy, writer"), "{list}");
    assert!(list.contains("healthy, unused primary"), "{list}");

    sites.ask(&["upstream", "drain", "db-gra"]);
    wait_until("the next writer", SOON, || {
        server_of(&connect(&sites)) == Some(b's')
    });
    assert_eq!([&kept, &new].map(server_of), [None; 2]);
}
