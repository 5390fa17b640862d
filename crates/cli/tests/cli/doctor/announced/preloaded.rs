//! The cases that redirect the program's connections with a preloaded library.
//!
//! A static program loads no library, so `testing/static` leaves out modules of this name.

use fencelock_testkit::{Process, Proxy, RedisServer, Replicated, ServerClock, preload};

use super::{assert_same_server, at, checks_with, doctor, service, wait_until_settled};
use crate::support::{Finished, finish};

/// Runs `doctor` as on a host where the port of `primary` belongs to the server `own`.
fn doctor_beside(own: &RedisServer, primary: &RedisServer, url: &str) -> Finished {
    let fixture = at(url);
    let proxy = Proxy::start(own);
    let clock = ServerClock::new(&fixture.state());

    let mut command = fixture.command(["doctor", "--json"]);
    clock.apply_to(&mut command);
    preload::redirect(&mut command, primary.port(), &proxy);
    finish(&mut Process::spawn(command))
}

#[test]
fn other_server_at_the_address_of_the_primary_is_found() {
    let own = RedisServer::start();
    let service = service(0);
    wait_until_settled(service.primary());

    let misled = doctor_beside(&own, service.primary(), &service.url());
    let sound = doctor(&service.url());

    let [check] = &checks_with(&misled, "run ID")[..] else {
        panic!("not one finding: {misled:?}")
    };
    assert_eq!(check["check"], "sentinel");
    assert_eq!(check["status"], "warn");
    assert!(check["fix"].as_str().unwrap().contains("sentinel monitor"), "{check}");
    assert_eq!(misled.code, 0, "{misled:?}");
    assert_same_server(&sound);
}

#[test]
fn unreachable_servers_that_sentinel_names_are_not_blamed_on_the_url() {
    let service = Replicated::start_with(1, 2, true, |server| server);
    let [asked, peer] = service.sentinels() else { panic!("two Sentinels") };
    let fixture = at(&format!("redis+sentinel://{}/fencelock", asked.addr()));
    let clock = ServerClock::new(&fixture.state());
    let mut command = fixture.command(["doctor", "--json"]);
    clock.apply_to(&mut command);

    // Only this client is refused, as behind a port mapping.
    let refusing = Proxy::start(peer);
    refusing.refuse();
    for server in service.servers().iter().chain([peer]) {
        preload::redirect(&mut command, server.port(), &refusing);
    }

    let ended = finish(&mut Process::spawn(command));

    assert_eq!(ended.code, 1, "{ended:?}");
    for (status, source, setting) in [
        ("fail", "the Sentinels name this address as the primary", "sentinel monitor"),
        ("warn", "the Sentinels name this address as a replica", "replica-announce-ip"),
        ("warn", "a Sentinel announced this address", "sentinel announce-ip"),
    ] {
        let [check] = &checks_with(&ended, source)[..] else { panic!("no {source:?}: {ended:?}") };
        let fix = check["fix"].as_str().unwrap();

        assert_eq!(check["check"], "connection");
        assert_eq!(check["status"], status);
        assert!(fix.contains(setting), "{fix}");
        assert!(!fix.contains("URL"), "{fix}");
    }
}
