//! One of several hosts runs a `--cron` job, even if the lock is briefly busy without a worker.

use std::future::pending;
use std::thread::sleep;
use std::time::Duration;

use fencelock_testkit::{RedisServer, Replicated};
use tokio::sync::oneshot;

use crate::support::{Finished, Fixture, PATIENT, finish, patient_url};

/// Starts the job on three hosts, calls `meanwhile`, and returns the hosts' results.
fn on_three_hosts(fixture: &Fixture, meanwhile: impl FnOnce()) -> [Finished; 3] {
    let start = || fixture.start(["run", "job", "--cron", "--min-hold=10m", "--", "echo", "ran"]);
    let hosts = [start(), start(), start()];

    meanwhile();
    hosts.map(|mut host| finish(&mut host))
}

fn count_runs(hosts: &[Finished]) -> usize {
    hosts.iter().filter(|host| host.stdout == "ran\n").count()
}

/// Cancels a program's work under the lock, which then stays held for a second.
async fn interrupt_work(url: &str) {
    let locks = fencelock::connect(url).await.unwrap();
    let job = locks.mutex("job");
    let (begin, begun) = oneshot::channel();
    let work = |_| async {
        begin.send(()).unwrap();
        pending::<()>().await;
    };

    tokio::select! {
        result = job.run(work) => panic!("the work ended: {result:?}"),
        _ = begun => {}
    }
    locks.close().await;
}

#[tokio::test]
async fn one_host_runs_the_job_after_interrupted_work() {
    let server = RedisServer::start();
    let fixture = Fixture::on(&server);
    interrupt_work(&patient_url(&server)).await;

    let hosts = on_three_hosts(&fixture, || ());

    assert_eq!(count_runs(&hosts), 1, "{hosts:?}");
    assert!(hosts.iter().all(|host| host.code == 0), "{hosts:?}");
}

#[test]
fn one_host_runs_the_job_beside_a_stalled_replica() {
    let servers = Replicated::without_sentinels(1);
    let fixture = Fixture::at(&format!("{}?{PATIENT}", servers.primary().url()));
    let replica = servers.replicas()[0];
    replica.freeze();

    let hosts = on_three_hosts(&fixture, || {
        sleep(Duration::from_secs(3));
        replica.resume();
    });

    assert_eq!(count_runs(&hosts), 1, "{hosts:?}");
}
