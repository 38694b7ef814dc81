//! A parsed command, ready to run.

use std::fmt;
use std::process::ExitCode;

use futures::FutureExt;
use futures::future::LocalBoxFuture;

use crate::client::CliError;
use crate::invocation::Context;

type Outcome = Result<ExitCode, CliError>;
type Run = Box<dyn FnOnce(&Context) -> LocalBoxFuture<'_, Outcome> + Send + Sync>;

/// A function that runs a command with arguments of type `A`.
pub(crate) trait Handler<A>:
    AsyncFn(&Context, A) -> Outcome + Copy + Send + Sync + 'static
{
}

impl<A, F: AsyncFn(&Context, A) -> Outcome + Copy + Send + Sync + 'static> Handler<A> for F {}

/// A handler and its arguments.
pub(crate) struct Action {
    /// The command's row in the command tree, such as `vm` or `vm ssh`.
    pub(crate) path: &'static str,
    run: Run,
}

impl Action {
    pub(crate) fn new<A: Send + Sync + 'static>(
        path: &'static str,
        handler: impl Handler<A>,
        args: A,
    ) -> Action {
        let run: Run = Box::new(move |c| async move { handler(c, args).await }.boxed_local());
        Action { path, run }
    }

    pub(crate) async fn run(self, c: &Context) -> Outcome {
        (self.run)(c).await
    }
}

impl fmt::Debug for Action {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.path)
    }
}
