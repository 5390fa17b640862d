//! Tests a password source that lags behind the server.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use fencelock::{
    Client, ErrorKind,
    config::{Credentials, CredentialsProvider, RestartGuard},
    error::RetryAdvice,
};
use fencelock_testkit::RedisServer;

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test]
async fn wait_outlasts_the_lag_or_ends_as_denied() {
    for count in [1, 3] {
        let servers: Vec<_> =
            (0..count).map(|_| RedisServer::builder().password("old").start()).collect();
        let password = Arc::new(Mutex::new("old"));
        let source = Arc::clone(&password);
        let provider = CredentialsProvider::new(move || {
            let current = *source.lock().unwrap();
            async move { Ok::<_, String>(Credentials::new(current)) }
        });
        let urls: Vec<_> = servers.iter().map(|it| format!("redis://{}", it.addr())).collect();
        let client = match &urls[..] {
            [url] => Client::builder(url).credentials(provider).build(),
            _ => Client::quorum_builder(urls)
                .credentials(|_| Some(provider.clone()))
                .restart_guard(RestartGuard::Off)
                .node_timeout(TIMEOUT)
                .request_timeout(TIMEOUT)
                .build(),
        };
        let mutex = client.unwrap().mutex("job").wait(TIMEOUT);
        mutex.run(|_| async {}).await.unwrap();
        for server in &servers {
            let mut admin = server.connect();
            let rotate = ["SETUSER", "default", "resetpass", ">new"];
            redis::cmd("ACL").arg(&rotate).exec(&mut admin).unwrap();
            redis::cmd("CLIENT").arg(&["KILL", "USER", "default"]).exec(&mut admin).unwrap();
        }

        let error = mutex.clone().wait(Duration::from_secs(2)).lock().await.unwrap_err();
        assert_eq!(
            (error.kind(), error.retry()),
            (ErrorKind::Denied, RetryAdvice::Later),
            "{error}"
        );

        let catching_up = mutex.on_store_error(move |_| *password.lock().unwrap() = "new");
        catching_up.run(|_| async {}).await.unwrap();
    }
}
