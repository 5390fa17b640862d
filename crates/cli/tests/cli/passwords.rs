//! Tests that passwords never appear in messages, the command's environment or `ps` output.

use fencelock_testkit::RedisServer;

use crate::support::terminal::Terminal;
use crate::support::{Fixture, PATIENT, finish, wait_for_stderr};

const SECRET: &str = "s3cret-pass";

fn server() -> RedisServer {
    RedisServer::builder().password(SECRET).start()
}

#[test]
fn exported_store_omits_the_password() {
    let server = server();
    let script = "env; cat /proc/$$/cmdline | tr '\\0' ' '; cat /proc/$PPID/environ | tr '\\0' '\\n' > outer";
    for (url, shown) in [
        (format!("redis://:{SECRET}@{}/0", server.addr()), format!("redis://{}/0", server.addr())),
        (server.url_as("default", SECRET), format!("redis://default@{}", server.addr())),
    ] {
        let fixture = Fixture::new();
        let words = ["run", "job", "-v", "--store", &url, "--", "sh", "-c", script];
        let ended = fixture.run(words);
        assert_eq!(ended.code, 0, "{ended:?}");
        let store = ended.stdout.lines().find_map(|line| line.strip_prefix("FENCELOCK_STORE="));
        assert!(store.unwrap().starts_with(&shown), "{store:?}");
        assert!(!ended.stdout.contains(SECRET) && !ended.stderr.contains(SECRET), "{ended:?}");
        assert!(ended.stderr.contains("acquired lock"), "{ended:?}");
    }
}

#[test]
fn a_variable_with_a_password_is_not_inherited() {
    let server = server();
    let fixture = Fixture::new().set("FENCELOCK_STORE", &server.url_as("default", SECRET));
    let ended = fixture.run(["run", "job", "--", "env"]);
    assert_eq!(ended.code, 0, "{ended:?}");
    assert!(!ended.stdout.contains(SECRET), "{ended:?}");
}

#[test]
fn nested_call_uses_the_password_file() {
    let server = server();
    let fixture = Fixture::new().set("FENCELOCK_STORE", &format!("redis://{}/0", server.addr()));
    let file = fixture.write("password", &format!("{SECRET}\n"));
    let file = file.to_str().unwrap();
    assert_eq!(fixture.run(["run", "job", "--", "true"]).code, 77);
    let ended = fixture.run(["run", "job", "--store-password-file", file, "--", "true"]);
    assert_eq!(ended.code, 0, "{ended:?}");
    let fixture = fixture.set("FENCELOCK_STORE_PASSWORD_FILE", file);
    let nested = "fencelock run job -n -- true";
    let ended = fixture.run(["run", "job", "--", "sh", "-c", nested]);
    assert_eq!(ended.code, 75, "the nested call authenticates and finds the lock busy: {ended:?}");
}

#[test]
fn blank_lines_in_the_file_are_ignored() {
    let server = server();
    let url = format!("redis://{}/0", server.addr());
    let fixture = Fixture::new().set("FENCELOCK_STORE", &url);
    for text in ["PASS", "PASS\n\n\n", "PASS\r\n", "\n\nPASS\n"] {
        fixture.write("password", &text.replace("PASS", SECRET));
        let words = ["run", "job", "--store-password-file", "password", "--", "true"];
        assert_eq!(fixture.run(words).code, 0, "{text:?}");
    }
}

#[test]
fn refusal_mentions_white_space_around_the_password() {
    let servers = [server(), server(), server()];
    let urls = servers.each_ref().map(|server| format!("redis://{}/0?{PATIENT}", server.addr()));
    let sources = ["--store-password-file=password", "--store-password-command=cat password"];

    for store in [urls[0].clone(), urls.join(" ")] {
        let fixture = Fixture::at(&store);
        for text in ["PASS \n", "PASS\r", "\tPASS\n"] {
            fixture.write("password", &text.replace("PASS", SECRET));
            for source in sources {
                let ended = fixture.run(["show", "job", source]);

                ended.assert_refused(
                    77,
                    &["rejected", "(the password begins or ends with white space)"],
                );
                assert!(!ended.stderr.contains(SECRET), "{ended:?}");
            }
        }
    }
}

#[test]
fn refusal_of_another_password_mentions_no_white_space() {
    let server = server();
    let fixture = Fixture::at(&format!("redis://{}/0", server.addr()));
    fixture.write("password", "two words\r\n");

    let ended = fixture.run(["show", "job", "--store-password-file=password"]);

    ended.assert_refused(77, &["rejected"]);
    assert!(!ended.stderr.contains("white space"), "{ended:?}");
}

#[test]
fn white_space_around_the_password_is_sent() {
    let server = RedisServer::start();
    server.cli(&["ACL", "SETUSER", "app", "on", "~*", "&*", "+@all", "> padded "]);
    let fixture = Fixture::at(&format!("redis://app@{}/0", server.addr()));
    fixture.write("password", " padded \n");

    let ended = fixture.run(["run", "job", "--store-password-file=password", "--", "true"]);

    assert_eq!(ended.code, 0, "{ended:?}");
    assert_eq!(ended.stderr, "");
}

#[test]
fn unusable_file_exits_78() {
    let fixture = Fixture::new();
    fixture.write("empty", "\n \n\n");
    for file in ["nothing", "empty", "."] {
        let words =
            ["run", "x", "--store", "redis://h", "--store-password-file", file, "--", "true"];
        fixture.run(words).assert_refused(78, &["--store-password-file", file]);
    }
    let words = ["run", "x", "--store-password-file", "empty", "--", "true"];
    fixture.run(words).assert_refused(64, &["--store-password-file"]);
}

#[test]
fn invalid_url_errors_omit_the_password() {
    let fixture = Fixture::new();
    for url in [
        format!("redis://:{SECRET}@h:port/0"),
        format!("redis://me:{SECRET}@h/no-number"),
        format!("redis://me:{SECRET}/x@h/0"),
        format!("rediss://me:{SECRET}@h/0?cert=/c"),
        format!("reddis://me:{SECRET}@h/0"),
        format!("redis+unix:///s?pass={SECRET}&dbb=1"),
        format!("redis+unix://h/s?pass={SECRET}"),
        format!("redis://a:{SECRET}@h redis://b:{SECRET}@h/x"),
        format!("h:6380,password={SECRET}=,ssl=True"),
        format!("rediss://h:6380,password={SECRET}=,ssl=True"),
        format!("redis://h;password={SECRET}"),
        format!("redis+cluster://h:1,password={SECRET}"),
        format!("redis://h?auth={SECRET}"),
        format!("tcp://h?auth={SECRET}"),
        format!("{SECRET}@h:6379"),
        format!("redis-cli -h h -a {SECRET}"),
    ] {
        for ended in [
            fixture.run(["run", "x", "--store", &url, "--", "true"]),
            fixture.run(["run", "x", "--stroe", &url, "--", "true"]),
            fixture.run(["ls", "x", &url]),
            fixture.run(["acquire", "x", "--store", &url, "--distributed", "--dialect", "plane"]),
            fixture.run_with(&[("FENCELOCK_STORE", &url)], &["run", "x", "--", "true"]),
        ] {
            assert!(ended.code == 64 || ended.code == 78, "{ended:?}");
            assert!(!ended.stderr.contains(SECRET), "{ended:?}");
            assert_eq!(ended.stderr.lines().count(), 1, "{ended:?}");
        }
    }
}

#[test]
fn verbose_and_json_output_omit_an_invalid_url() {
    let (first, second) = (format!("redis://a?auth={SECRET}"), format!("redis://:x/{SECRET}@b"));
    for command in ["init", "ls"] {
        let ended =
            Fixture::new().run([command, "-v", "--json", "--store", &first, "--store", &second]);
        assert!(ended.code == 64 && !format!("{ended:?}").contains(SECRET), "{ended:?}");
    }
}

#[test]
fn wrong_password_is_not_printed() {
    let server = server();
    for url in
        [server.url_as("default", "wr0ng-pass"), format!("redis://:wr0ng-pass@{}", server.addr())]
    {
        let ended = Fixture::new().run(["acquire", "x", "--store", &url]);
        assert_eq!(ended.code, 77, "{ended:?}");
        assert!(!ended.stderr.contains("wr0ng-pass"), "{ended:?}");
    }
}

#[test]
fn refusal_mentions_a_lone_user_once() {
    let server = server();

    for url in ["redis://app@HOST", "redis://app:@HOST", "redis://HOST?username=app"] {
        let ended = Fixture::at(&url.replace("HOST", &server.addr())).run(["show", "job"]);

        assert_eq!(ended.code, 77, "{ended:?}");
        assert_eq!(ended.stderr.matches("a user name but no password").count(), 1, "{ended:?}");
    }
}

#[test]
fn doctor_mentions_a_lone_user_only_if_it_was_refused() {
    let (closed, open) = (server(), RedisServer::start());

    for (server, url, mentions) in [
        (&closed, "redis://app:@HOST", 1),
        (&closed, "redis://HOST?username=app", 1),
        (&closed, "redis://HOST", 0),
        (&closed, "redis://app:wr0ng-pass@HOST", 0),
        (&open, "redis://app:@HOST", 0),
    ] {
        let fixture = Fixture::at(&url.replace("HOST", &server.addr()));

        let ended = fixture.run(["doctor", "--json"]);

        let remedies = ended.stdout.matches("use USER:PASSWORD@HOST").count();
        assert!(ended.stdout.contains("guarantee"), "{url}: {ended:?}");
        assert_eq!(remedies, mentions, "{url}: {ended:?}");
    }
}

/// Without its colon, a password parses as a user name, which messages normally show.
#[test]
fn password_without_a_colon_is_not_printed() {
    let (closed, open) = (server(), RedisServer::start());
    let url = |server: &RedisServer| format!("redis://{SECRET}@{}/0", server.addr());
    for words in [&["run", "x", "--", "true"][..], &["acquire", "x"], &["show", "x"], &["init"]] {
        let ended = Fixture::new().set("FENCELOCK_STORE", &url(&closed)).run(words);
        assert_eq!(ended.code, 77, "{ended:?}");
        for part in [&closed.addr(), "warning: ignoring", "a user name but no password"] {
            assert!(ended.stderr.contains(part), "{ended:?}");
        }
        assert!(!format!("{ended:?}").contains(SECRET), "{ended:?}");
    }
    let fixture = Fixture::new().set("FENCELOCK_STORE", &url(&open));
    for words in
        [&["run", "x", "-v", "--", "env"][..], &["show", "x"], &["ls"], &["init", "--json"]]
    {
        let ended = fixture.run(words);
        assert!(ended.code <= 1 && !format!("{ended:?}").contains(SECRET), "{ended:?}");
    }
    let slip = Fixture::new().run(["ls", "--store", &format!("redsi://{SECRET}@h")]);
    slip.assert_refused(64, &["did you mean `redis:`"]);
    assert!(!slip.stderr.contains(SECRET), "{slip:?}");
}

/// Runs the commands that name or export their store. `HOST` and `SECRET` are placeholders in `url`.
///
/// Only a URL that the server accepts is exported. `USER:@HOST` then keeps its user on purpose.
fn assert_hidden(url: &str, server: &RedisServer) {
    // Messages would percent-encode a hyphen, and the search would then miss the password.
    let secret = "madeUpSecret";
    let fixture = Fixture::at(&url.replace("HOST", &server.addr()).replace("SECRET", secret));

    for command in
        ["run job -v -- printenv FENCELOCK_STORE", "doctor", "doctor --json", "init --json"]
    {
        let ended = fixture.run(command.split(' '));

        assert!(!format!("{ended:?}").contains(secret), "{url}: {ended:?}");
    }
}

#[test]
fn password_before_its_colon_is_not_printed() {
    let server = server();

    assert_hidden("redis://SECRET:@HOST", &server);
    assert_hidden("redis+cluster://SECRET:@HOST", &server);
    assert_hidden("redis+sentinel://SECRET:@HOST/main", &server);
    assert_hidden(&format!("unix://SECRET:@{}", server.unix_socket().display()), &server);
}

#[test]
fn password_before_each_host_is_not_printed() {
    let server = server();

    assert_hidden("redis+cluster://SECRET@HOST,SECRET@HOST", &server);
    assert_hidden("redis+sentinel://SECRET@HOST,SECRET@HOST/main", &server);
    assert_hidden("redis+cluster://SECRET:@HOST,SECRET:@HOST", &server);
    assert_hidden("redis://SECRET@HOST,SECRET@HOST", &server);
}

#[test]
fn password_in_a_socket_path_is_not_printed() {
    let server = server();

    for start in ["unix:///:SECRET@", "unix:///SECRET@", "unix:/app:SECRET@"] {
        assert_hidden(&format!("{start}{}", server.unix_socket().display()), &server);
    }
}

#[test]
fn password_after_a_wrong_separator_is_not_printed() {
    let open = RedisServer::start();

    assert_hidden("redis://HOST?user=app;password=SECRET", &open);
    assert_hidden("redis://HOST?client_name=web,Pass=SECRET", &open);
    assert_hidden("rediss://HOST?ca=/missing.pem?password=SECRET", &open);
    assert_hidden("redis+sentinel://HOST/main?sentinel_user=app;sentinel_pass=SECRET", &server());
    assert_hidden("postgres://HOST/db?user=app;password=SECRET", &open);
}

#[test]
fn hint_hides_the_misplaced_password_of_a_quorums_node() {
    let servers = [RedisServer::start(), RedisServer::start(), RedisServer::start()];
    let healthy = Fixture::on_quorum(&servers);
    assert_eq!(healthy.run(["init", "-q"]).code, 0);
    healthy.acquire(&["job", "--ttl", "60s"]);

    let [first, second, _] = servers.each_ref().map(|it| format!("{}?{PATIENT}", it.url()));
    let mistyped = format!("unix:///madeUpSecret@{}", servers[2].unix_socket().display());
    let fixture = Fixture::at(&format!("{first} {second} {mistyped}"));
    let ended = fixture.run(["run", "job", "--no-wait", "--", "true"]);

    assert!(ended.stderr.contains("--store"), "{ended:?}");
    assert!(!ended.stderr.contains("madeUpSecret"), "{ended:?}");
}

#[test]
fn unused_credentials_do_not_stop_a_nested_command() {
    let open = RedisServer::start();

    for (url, warnings) in [
        ("redis://:@HOST", 0),
        ("redis://default:@HOST", 0),
        ("redis://HOST?user=app;password=unused&db=1", 0),
        // Each of the two commands warns.
        ("redis://app:@HOST", 2),
    ] {
        let fixture = Fixture::at(&url.replace("HOST", &open.addr()));

        let ended = fixture.run(["run", "job", "--", "fencelock", "show", "job"]);

        assert_eq!(ended.code, 0, "{url}: {ended:?}");
        assert_eq!(ended.stderr.matches("warning: ignoring").count(), warnings, "{url}: {ended:?}");
    }
}

#[test]
fn nested_command_logs_in_as_a_user_whose_password_was_empty() {
    let server = RedisServer::start();
    server.cli(&["ACL", "SETUSER", "app", "on", "~*", "&*", "+@all", ">right"]);
    let fixture = Fixture::at(&format!("redis://app:@{}", server.addr()));
    let command = "run job -- fencelock show job --store-password-file=password";

    // The default user would accept either password.
    for (password, code) in [("right", 0), ("wrong", 77)] {
        fixture.write("password", password);

        let ended = fixture.run(command.split(' '));

        assert_eq!(ended.code, code, "{password}: {ended:?}");
    }
}

#[test]
fn nested_command_does_not_print_a_password_before_its_colon() {
    let open = RedisServer::start();
    let fixture = Fixture::at(&format!("redis://madeUpSecret:@{}", open.addr()));

    let ended = fixture.run("run job -v -- fencelock run job -v --no-wait -- true".split(' '));

    assert_eq!(ended.code, 75, "{ended:?}");
    assert!(!format!("{ended:?}").contains("madeUpSecret"), "{ended:?}");
}

#[test]
fn passwords_in_metadata_and_paths_are_hidden() {
    let url = format!("redis://:{SECRET}@h.invalid");
    let fixture = Fixture::new().set("FENCELOCK_META", &format!("url={url}"));
    let pair = format!("db_password={SECRET}");
    for (words, expected) in [
        (&["acquire", "k", "-v", "--json", "--ttl=1h", "--meta", &pair][..], "publishing `***`"),
        (&["show", "k"], "db_password"),
        (&["ls", "--config", &url], "path hidden"),
        (&["ls", "--store", &url, "--store-password-file", &url], "path hidden"),
    ] {
        let output = format!("{:?}", fixture.run(words));
        assert!(output.contains(expected) && !output.contains(SECRET), "{output}");
    }
}

#[test]
#[ignore = "slow"]
fn password_command_that_prompts_is_told_that_it_cannot_needs_extended() {
    let server = RedisServer::start();
    let fixture = Fixture::on(&server);
    let terminal = Terminal::start_with(|shell| fixture.prepare(shell));

    terminal.type_in("fencelock ls --store-password-command 'head -1 /dev/tty'; echo code=$?\n");
    terminal.shows("code=78");
    assert!(terminal.screen().contains("cannot prompt"), "{}", terminal.screen());
}

/// Returns the arguments that `ps` shows for a process and its descendants.
fn command_lines(pid: u32) -> String {
    let mut shown = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();

    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
    for child in children.unwrap_or_default().split_whitespace() {
        shown += &command_lines(child.parse().unwrap());
    }
    shown
}

#[test]
fn password_in_the_store_flag_is_blanked_in_every_process() {
    let server = RedisServer::builder().password("s3cret").start();
    let url = format!("redis://:s3cret@{}?{PATIENT}", server.addr());
    let fixture = Fixture::new();

    let holder = fixture.hold(&["job", "--store", &url]);
    let mut waiter = fixture.start(["run", "job", &format!("--store={url}"), "--", "true"]);
    wait_for_stderr(&mut waiter, "waiting for");

    for process in [&holder, &waiter] {
        let shown = command_lines(process.pid());
        assert!(shown.contains("run\0job\0--store"), "{shown}");
        assert!(!shown.contains("s3cret"), "{shown}");
    }

    fixture.release_holders();
    assert_eq!(finish(&mut waiter).code, 0);
}
