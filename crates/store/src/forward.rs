//! Implements the requests of a test store that wraps another.

/// Implements every method of [`Store`](crate::Store) that returns a reply, even if it has a default.
///
/// The body of each is `$forward!(self.method(request, by))`, or `$forward!(self.method(by))`, so
/// the arms of that macro can single out methods by name. `diagnose` makes no checks.
#[doc(hidden)]
#[macro_export]
macro_rules! forward_requests {
    ($forward:ident) => {
        $crate::forward_requests! {
            @ $forward;
            connect() -> ();
            acquire(request: $crate::core::AcquireRequest) -> $crate::core::Acquired;
            renew(batch: [$crate::core::RenewRequest]) -> Vec<$crate::core::Renewed>;
            shorten(request: $crate::core::ShortenRequest) -> $crate::core::Shortened;
            release(request: $crate::core::ReleaseRequest) -> $crate::core::Released;
            exchange_token(request: $crate::core::ExchangeRequest) -> $crate::core::Exchanged;
            downgrade(request: $crate::core::DowngradeRequest) -> $crate::core::Downgraded;
            set_limit(request: $crate::core::SetLimitRequest) -> $crate::core::LimitSet;
            raise_fence(request: $crate::core::RaiseFenceRequest) -> $crate::core::Raised;
            heal(request: $crate::core::HealRequest) -> $crate::core::Healed;
            inspect(request: $crate::core::InspectRequest) -> $crate::core::Inspection;
            list(request: $crate::core::ListRequest) -> $crate::core::Page;
            force_release(request: $crate::core::ForceReleaseRequest) -> $crate::core::Forced;
            revoke(request: $crate::core::RevokeRequest) -> $crate::core::Revoked;
            if_held(request: $crate::ConditionalRequest) -> $crate::Conditional;
            details(request: $crate::core::InspectRequest) -> $crate::core::Details;
            if_shared(request: $crate::ShareRequest) -> $crate::Conditional;
            restart_state() -> Option<$crate::RestartState>;
        }

        fn diagnose<'a>(
            &'a self,
            _: &'a $crate::doctor::DiagnoseRequest,
            _: $crate::core::Moment,
        ) -> $crate::BoxFuture<'a, $crate::doctor::Diagnosis> {
            Box::pin(async { $crate::doctor::Diagnosis::new(Vec::new(), "in tests") })
        }
    };
    (@ $forward:ident; $($method:ident($($request:ident: $type:ty)?) -> $answer:ty;)*) => {$(
        fn $method<'a>(
            &'a self,
            $($request: &'a $type,)?
            by: $crate::core::Moment,
        ) -> $crate::BoxFuture<'a, $crate::StoreResult<$answer>> {
            $forward!(self.$method($($request,)? by))
        }
    )*};
}
