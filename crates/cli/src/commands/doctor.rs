//! `doctor`: prints the effective settings and the library's report on the store.

use fencelock::doctor::{Check, Options, Status};
use serde::Serialize;

use crate::args::Doctor;
use crate::base::console::clean;
use crate::base::duration;
use crate::base::failure::Failure;
use crate::base::names::{self, NameEncoding};
use crate::base::redact::redact;
use crate::locking::context::Context;
use crate::view;

/// One line of `--json`. Scripts depend on these fields.
#[derive(Serialize)]
struct Line<'a> {
    check: &'a str,
    status: String,
    detail: &'a str,
    fix: Option<&'a str>,
}

pub(super) fn execute(arguments: &Doctor) -> Result<u8, Failure> {
    let context = Context::load(arguments)?;
    let prefix = names::prefix(arguments.prefix.as_deref(), NameEncoding::Text)?;
    context.check_lease(context.settings.ttl.as_ref())?;

    let report = context.with_client(async |client| {
        // The diagnosis covers a wrong password too.
        client.warm_up().await;

        let options = Options::default().ttl(context.ttl()).prefix(prefix);
        client.doctor(options).await.map_err(|error| Failure::of_library(&error))
    })?;

    let settings = settings(&context);
    let status = report.status();
    let output = if context.settings.json {
        let mut guarantee = Check::ok("guarantee", report.guarantee);
        guarantee.status = status;

        let mut checks: Vec<_> =
            settings.into_iter().map(|line| Check::ok("setting", line)).collect();
        checks.extend(report.checks);
        checks.push(guarantee);
        checks.iter().map(json).collect()
    } else {
        format!("{}\n\n{report}\n", settings.join("\n"))
    };
    view::print(&output)?;

    let fails_at = if arguments.strict { Status::Warn } else { Status::Fail };
    if status >= fails_at { Ok(1) } else { Ok(0) }
}

fn settings(context: &Context) -> Vec<String> {
    let mut lines = vec![context.store.describe_source()];
    lines.extend_from_slice(&context.settings.sources);

    if context.settings.dialect.is_none() {
        lines.push("dialect = native (default)".to_owned());
    }
    if context.settings.ttl.is_none() {
        lines.push(format!("ttl = {} (default)", duration::show(context.ttl())));
    }
    if context.store.is_quorum() && context.settings.max_ttl.is_none() {
        lines.push(format!("max-ttl = {} (default)", duration::show(context.max_ttl())));
    }

    lines.iter().map(|line| clean(&redact(line.trim_start_matches("setting ")))).collect()
}

fn json(check: &Check) -> String {
    let Check { name, status, detail, fix, .. } = check;
    let line = Line { check: name, status: status.to_string(), detail, fix: fix.as_deref() };
    let json = serde_json::to_string(&line).unwrap_or_default();
    view::escape_invisible(&json) + "\n"
}
