//! Locking that ignores poisoning, so that one task's panic does not stop every other user of the lock.

use std::sync::{Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Extends [`Mutex`].
pub trait MutexExt<T: ?Sized> {
    /// Acquires the mutex, even if a previous holder panicked.
    fn locked(&self) -> MutexGuard<'_, T>;
}

impl<T: ?Sized> MutexExt<T> for Mutex<T> {
    fn locked(&self) -> MutexGuard<'_, T> {
        self.lock().ignore_poison()
    }
}

/// Extends [`RwLock`].
pub trait RwLockExt<T: ?Sized> {
    /// Acquires shared access, even if a writer panicked.
    fn read_locked(&self) -> RwLockReadGuard<'_, T>;
    /// Acquires exclusive access, even if a writer panicked.
    fn write_locked(&self) -> RwLockWriteGuard<'_, T>;
}

impl<T: ?Sized> RwLockExt<T> for RwLock<T> {
    fn read_locked(&self) -> RwLockReadGuard<'_, T> {
        self.read().ignore_poison()
    }

    fn write_locked(&self) -> RwLockWriteGuard<'_, T> {
        self.write().ignore_poison()
    }
}

/// Extends the results of other lock operations, such as waiting on a condition variable.
pub trait LockResultExt<T> {
    /// Returns the guard or value, even if a previous holder panicked.
    fn ignore_poison(self) -> T;
}

impl<T> LockResultExt<T> for Result<T, PoisonError<T>> {
    fn ignore_poison(self) -> T {
        self.unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_is_usable_after_a_panic() {
        let mutex = Mutex::new(1);
        let result = std::panic::catch_unwind(|| {
            let _guard = mutex.locked();
            panic!("poisons the mutex");
        });
        assert!(result.is_err() && mutex.is_poisoned());
        assert_eq!(*mutex.locked(), 1);
    }
}
