//! Maps command-line options to settings.

use super::options::{
    MetaArgs, ModeArgs, OutageArgs, OutputArgs, RequiredTtlArgs, StoreArgs, TtlArgs, WaitArgs,
};
use super::{Acquire, Elect, Init, Ls, Release, Renew, Revoke, Run, Show};
use crate::base::duration;
use crate::settings::{Config, Key, Layer, Origin};

/// A group of options that supplies settings.
pub(crate) trait Flags {
    /// Adds the options to the command line's layer.
    fn add_to(&self, layer: &mut Layer);
}

impl Flags for TtlArgs {
    fn add_to(&self, layer: &mut Layer) {
        layer.flag(Key::Ttl, self.ttl.as_ref());
    }
}

impl Flags for RequiredTtlArgs {
    fn add_to(&self, layer: &mut Layer) {
        layer.flag(Key::Ttl, self.ttl.as_ref());
        layer.needs_ttl = true;
    }
}

impl Flags for WaitArgs {
    fn add_to(&self, layer: &mut Layer) {
        let wait = self.wait.as_deref().map(duration::default_to_seconds);
        layer.flag(Key::Wait, wait.as_ref());
        layer.flag_switch(Key::NoWait, self.no_wait);
        layer.flag(Key::ConflictExitCode, self.conflict_exit_code.as_ref());
        layer.flag(Key::ForeignExitCode, self.foreign_exit_code.as_ref());
    }
}

impl Flags for OutageArgs {
    fn add_to(&self, layer: &mut Layer) {
        layer.flag(Key::ConnectTimeout, self.connect_timeout.as_ref());
        layer.flag(Key::Claim, self.claim.as_ref());
    }
}

impl Flags for ModeArgs {
    fn add_to(&self, layer: &mut Layer) {
        if self.exclusive {
            layer.set(Origin::ExclusiveFlag, Key::Shared, Some("false".to_owned()));
        }
        layer.flag(Key::Shared, self.shared.as_ref());
        layer.flag(Key::Permits, self.permits.as_ref());
        layer.flag(Key::Limit, self.limit.as_ref());
    }
}

impl Flags for MetaArgs {
    fn add_to(&self, layer: &mut Layer) {
        layer.used.insert(Key::Meta);
        layer.flag(Key::Label, self.label.as_ref());
        for pair in &self.meta {
            layer.add_meta(Origin::Flag(Key::Meta), pair.clone());
        }
    }
}

impl Flags for StoreArgs {
    fn add_to(&self, layer: &mut Layer) {
        for url in &self.store {
            layer.add_store(Origin::Flag(Key::Store), url.clone());
        }

        // The timeout also limits `Client::warm_up`, although only some commands have its flag.
        layer.used.insert(Key::ConnectTimeout);
        layer.flag(Key::StorePasswordFile, self.store_password_file.as_ref());
        layer.flag(Key::StorePasswordCommand, self.store_password_command.as_ref());
        layer.flag(Key::Dialect, self.dialect.as_ref());
        layer.flag(Key::Prefix, self.key_prefix.as_ref());
        layer.flag(Key::MaxTtl, self.max_ttl.as_ref());
        layer.flag_switch(Key::Distributed, self.distributed);

        layer.config = match &self.config {
            Some(path) => Config::File(std::path::absolute(path).unwrap_or_else(|_| path.clone())),
            None if self.no_config => Config::Disabled,
            None => Config::Search,
        };
    }
}

impl Flags for OutputArgs {
    fn add_to(&self, layer: &mut Layer) {
        layer.flag_switch(Key::Json, self.json);
        layer.flag_switch(Key::Quiet, self.quiet);
        layer.flag_switch(Key::Verbose, self.verbose);
    }
}

impl Flags for Run {
    fn add_to(&self, layer: &mut Layer) {
        add_all(layer, &[&self.ttl, &self.wait, &self.mode, &self.meta, &self.store, &self.output]);
        self.outage.add_to(layer);
        layer.flag(Key::OnLost, self.on_lost.as_ref());
        layer.flag(Key::Grace, self.grace.as_ref());
        layer.flag(Key::MinHold, self.min_hold.as_ref());
        layer.flag(Key::MaxHold, self.max_hold.as_ref());
        layer.flag_switch(Key::Kill, self.kill);
        layer.flag(Key::ForwardTo, self.signals.forward_to.as_ref());
        layer.flag_switch(Key::ExportToken, self.export_token);

        layer.is_cron = self.cron;
        if self.cron && matches!(layer.config, Config::Search) {
            // A stray file in one host's working directory would give that host another lock.
            layer.config = Config::UserWide;
        }
    }
}

impl Flags for Elect {
    fn add_to(&self, layer: &mut Layer) {
        add_all(layer, &[&self.ttl, &self.meta, &self.store, &self.output]);
        self.outage.add_to(layer);
        layer.needs_store = true;
        // This has no flag here, but applies if it is set.
        layer.used.insert(Key::ForeignExitCode);
        layer.flag(Key::Restart, self.restart.as_ref());
        layer.flag_switch(Key::AllowUnfenced, self.allow_unfenced);
        layer.flag(Key::Grace, self.grace.as_ref());
        layer.flag_switch(Key::Kill, self.kill);
        layer.flag(Key::ForwardTo, self.signals.forward_to.as_ref());
        layer.flag_switch(Key::ExportToken, self.export_token);
    }
}

impl Flags for Acquire {
    fn add_to(&self, layer: &mut Layer) {
        add_all(layer, &[&self.ttl, &self.wait, &self.mode, &self.meta, &self.store, &self.output]);
        self.outage.add_to(layer);
    }
}

impl Flags for Renew {
    fn add_to(&self, layer: &mut Layer) {
        add_all(layer, &[&self.ttl, &self.store, &self.output]);
    }
}

impl Flags for Release {
    fn add_to(&self, layer: &mut Layer) {
        add_all(layer, &[&self.store, &self.output]);
    }
}

impl Flags for Show {
    fn add_to(&self, layer: &mut Layer) {
        add_all(layer, &[&self.store, &self.output]);
    }
}

impl Flags for Revoke {
    fn add_to(&self, layer: &mut Layer) {
        add_all(layer, &[&self.store, &self.output]);
        // A wait from any other source is meant for acquiring.
        if let Some(wait) = &self.wait {
            layer.flag(Key::Wait, Some(&duration::default_to_seconds(wait)));
        }
    }
}

impl Flags for Ls {
    fn add_to(&self, layer: &mut Layer) {
        add_all(layer, &[&self.store, &self.output]);
    }
}

impl Flags for Init {
    fn add_to(&self, layer: &mut Layer) {
        layer.is_for_quorum = true;
        add_all(layer, &[&self.store, &self.output]);
        layer.used.remove(&Key::ConnectTimeout);
    }
}

pub(super) fn add_all(layer: &mut Layer, groups: &[&dyn Flags]) {
    for group in groups {
        group.add_to(layer);
    }
}
