//! Turns an asynchronous call of either library into a future.

use std::ffi::{c_int, c_void};
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::{Answer, Client, Errno, Handle, Library, check, count};

/// Each library has its own type of completion.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Rados,
    Rbd,
}

/// The right to have one request in flight. It keeps the client connected.
pub(super) struct Slot {
    client: Arc<Client>,
    _permit: OwnedSemaphorePermit,
}

/// Everything that Ceph may use until it calls back.
struct Request<T> {
    slot: Slot,
    kind: Kind,
    resources: T,
    sender: oneshot::Sender<(isize, T)>,
}

impl Slot {
    pub(super) async fn reserve(client: &Arc<Client>) -> Slot {
        let permit = client.slots.clone().acquire_owned().await;
        Slot {
            client: client.clone(),
            _permit: permit.expect("the semaphore is never closed"),
        }
    }

    /// Calls `start` with a new completion at once. The future yields the request's result and `resources`.
    ///
    /// # Safety
    /// `start` must return a negative number without using the completion, or pass it to one call of the library
    /// `kind`. Memory that the call uses later must belong to `resources`, and must not move with it.
    pub(super) unsafe fn submit<T: Send + 'static>(
        self,
        kind: Kind,
        resources: T,
        start: &mut dyn FnMut(Handle) -> c_int,
    ) -> impl Future<Output = Answer<(usize, T)>> + Send + use<T> {
        let library = self.client.library;
        let (sender, receiver) = oneshot::channel();
        let request = Box::into_raw(Box::new(Request {
            slot: self,
            kind,
            resources,
            sender,
        }));
        let create = match kind {
            Kind::Rados => library.rados_aio_create_completion2,
            Kind::Rbd => library.rbd_aio_create_completion,
        };
        let mut completion = Handle::NULL;
        // SAFETY: the callback has the argument's type, and `completion` is writable.
        let created = check(unsafe { create(request.cast(), complete::<T>, &mut completion) });
        let started = created.and_then(|()| check(start(completion)));
        if started.is_err() {
            // SAFETY: Ceph does not call back for a request that it refused, so nothing else owns the box.
            drop(unsafe { Box::from_raw(request) });
            if created.is_ok() {
                // SAFETY: the completion is unused.
                unsafe { release(library, kind, completion) };
            }
        }
        async move {
            started?;
            let (status, resources) = receiver.await.map_err(|_| Errno(libc::EIO))?;
            Ok((count(status)?, resources))
        }
    }
}

/// # Safety
/// `argument` must be the request that [`Slot::submit`] created with `completion`.
unsafe extern "C" fn complete<T>(completion: Handle, argument: *mut c_void) {
    // SAFETY: Ceph calls back once, with the box that `submit` gave up.
    let request = unsafe { Box::from_raw(argument.cast::<Request<T>>()) };
    let library = request.slot.client.library;
    let status = match request.kind {
        // SAFETY: the completion is of this kind, and has not been released.
        Kind::Rados => (unsafe { (library.rados_aio_get_return_value)(completion) }) as isize,
        // SAFETY: as above.
        Kind::Rbd => unsafe { (library.rbd_aio_get_return_value)(completion) },
    };
    // SAFETY: this is our last use. Ceph holds its own reference during the callback.
    unsafe { release(library, request.kind, completion) };
    // An error means that the future was dropped.
    let _ = request.sender.send((status, request.resources));
}

/// # Safety
/// `completion` must be of this kind, and must not be used again.
unsafe fn release(library: &Library, kind: Kind, completion: Handle) {
    let release = match kind {
        Kind::Rados => library.rados_aio_release,
        Kind::Rbd => library.rbd_aio_release,
    };
    // SAFETY: the caller gives the completion up.
    unsafe { release(completion) };
}
