// Times for tests that must not depend on the hour at which they run.

/** A time of day in UTC that is twelve hours away, for a schedule that must not run during its test. */
export function distantTime(): string {
  return new Date(Date.now() + 12 * 3_600_000).toISOString().slice(11, 16);
}
