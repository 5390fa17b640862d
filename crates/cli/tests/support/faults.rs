//! Puts a real server into states in which it refuses requests.

use fencelock_testkit::{RedisServer, eventually};

use crate::support::LIMIT;

/// Runs a command whose words are separated by spaces.
pub(crate) fn redis(server: &RedisServer, command: &str) {
    server.cli(&command.split(' ').collect::<Vec<_>>());
}

fn wait_for_refusal(server: &RedisServer, code: &str) {
    eventually(LIMIT, code, || {
        server.try_cli(&["PING"]).is_err_and(|error| error.code() == Some(code))
    });
}

/// Makes a snapshot fail, so that writes get `MISCONF`.
pub(crate) fn break_disk(server: &RedisServer) {
    std::fs::create_dir(server.directory().join("dump.rdb")).unwrap();
    server.cli(&["CONFIG", "SET", "save", "3600 1", "stop-writes-on-bgsave-error", "yes"]);
    redis(server, "BGSAVE SCHEDULE");
    wait_for_refusal(server, "MISCONF");
}

/// Starts a server for [`start_loading`].
pub(crate) fn reloadable() -> RedisServer {
    RedisServer::builder().config("enable-debug-command", "yes").start()
}

/// Makes the server reply `LOADING` for five minutes, or until `key-load-delay` is set to 0.
pub(crate) fn start_loading(server: &RedisServer) {
    redis(server, "DEBUG POPULATE 15000 filler 1024");
    redis(server, "CONFIG SET rdbcompression no key-load-delay 20000");
    redis(server, "CONFIG SET loading-process-events-interval-bytes 1024");
    let mut connection = server.connect();
    connection.send_packed_command(b"DEBUG RELOAD\r\n").unwrap();
    wait_for_refusal(server, "LOADING");
}
