//! Forwards methods from a wrapper to the disk inside it.

/// Implements the listed methods of [`Disk`](crate::disk::Disk) by calling them on an inner disk.
///
/// It covers only synchronous methods, because `async_trait` cannot rewrite the output of a macro.
#[doc(hidden)]
#[macro_export]
macro_rules! forward_to_disk {
    ($self:ident => $inner:expr; $($method:ident),+) => {
        $($crate::forward_to_disk!(@$method $self $inner);)+
    };
    (@size_bytes $self:ident $inner:expr) => {
        fn size_bytes(&$self) -> u64 { $inner.size_bytes() }
    };
    (@has_grown $self:ident $inner:expr) => {
        fn has_grown(&$self, size_bytes: u64) { $inner.has_grown(size_bytes) }
    };
    (@can_discard $self:ident $inner:expr) => {
        fn can_discard(&$self) -> bool { $inner.can_discard() }
    };
    (@allocation $self:ident $inner:expr) => {
        fn allocation(&$self) -> Option<::std::sync::Arc<$crate::disk::Allocation>> { $inner.allocation() }
    };
    (@hold $self:ident $inner:expr) => {
        fn hold(&$self) { $inner.hold() }
    };
    (@release $self:ident $inner:expr) => {
        fn release(&$self) { $inner.release() }
    };
    (@is_held $self:ident $inner:expr) => {
        fn is_held(&$self) -> bool { $inner.is_held() }
    };
    (@give_back $self:ident $inner:expr) => {
        fn give_back(&$self, refused: bool) { $inner.give_back(refused) }
    };
    (@watch $self:ident $inner:expr) => {
        fn watch(&$self) -> ::tokio::sync::watch::Receiver<$crate::disk::DiskStatus> { $inner.watch() }
    };
    (@writes_unanswered $self:ident $inner:expr) => {
        fn writes_unanswered(&$self) -> bool { $inner.writes_unanswered() }
    };
    (@take_ways $self:ident $inner:expr) => {
        fn take_ways(&$self, routes: &$crate::disk::StorageRoutes) { $inner.take_ways(routes) }
    };
    (@statistics $self:ident $inner:expr) => {
        fn statistics(&$self) -> $crate::disk::DiskStatistics { $inner.statistics() }
    };
}
