//! `--label` names the holder.

use fencelock_testkit::RedisServer;

use crate::support::Fixture;

const LABEL: &str = "nightly export, 100% ü=é";

#[test]
#[ignore = "slow"]
fn label_is_shown_for_every_kind_of_holder_needs_extended() {
    let server = RedisServer::start();
    for fixture in [Fixture::new(), Fixture::on(&server)] {
        let script = "fencelock show $FENCELOCK_NAME; fencelock ls $FENCELOCK_NAME";
        for holder in
            [&["run", "a"][..], &["run", "b", "-s"], &["run", "c", "--limit=2"], &["elect", "d"]]
        {
            let ended =
                fixture.run([holder, &["--label", LABEL, "--", "sh", "-c", script]].concat());
            assert_eq!(ended.stdout.matches(LABEL).count(), 2, "{ended:?}");
        }
        fixture.write("fencelock.toml", &format!("label = '{LABEL}'"));
        for command in ["acquire", "show"] {
            assert_eq!(
                fixture.run([command, "e", "--json"]).objects()[0]["holder"]["label"],
                LABEL
            );
        }
    }
}

#[test]
fn invalid_label_is_refused() {
    let fixture = Fixture::new();
    for label in ["", "a\r", &"x".repeat(257)] {
        fixture.run(["acquire", "job", "--label", label]).assert_refused(64, &["--label"]);
    }
    fixture.acquire(&["job", "--label", &"é".repeat(128)]);
}
