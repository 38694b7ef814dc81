//! Selects the wording of text that `apply` stores, by the cluster's level.
//!
//! Event details, hold reasons and the fields of rejections are part of the replicated state, so every replica must
//! produce the same bytes, whichever release it runs. The code shows the current wording, and [`frozen`] maps it to
//! the wording of older levels. A literal without an entry there does not compile.
//!
//! A stored text that does not use [`text!`] is the same at every level. Text that is only displayed, or that a
//! proposer puts into a command, can change freely.

pub(crate) mod frozen;

/// Returns a stored text in the wording of `level`: a `&str` without arguments, and a `String` with them.
///
/// Unlike `format!`, it needs every argument to be listed, as `name` or `name = value`.
macro_rules! text {
    (@value $name:ident) => {
        $name
    };
    (@value $name:ident $value:expr) => {
        $value
    };
    ($level:expr, $text:tt $(,)?) => {
        if $level >= $crate::replicated::level::REVISED_WORDING {
            $text
        } else {
            $crate::replicated::text::frozen::frozen!($text)
        }
    };
    ($level:expr, $text:tt, $($name:ident $(= $value:expr)?),+ $(,)?) => {
        if $level >= $crate::replicated::level::REVISED_WORDING {
            format!($text, $($name = text!(@value $name $($value)?)),+)
        } else {
            format!(
                $crate::replicated::text::frozen::frozen!($text),
                $($name = text!(@value $name $($value)?)),+
            )
        }
    };
}

pub(crate) use text;

#[cfg(test)]
mod tests {
    use crate::access::Asked;
    use crate::ids::{LogIndex, NodeId, RequestId};
    use crate::replicated::command::{Command, Envelope};
    use crate::replicated::level::REVISED_WORDING;
    use crate::testing::World;

    /// The event of a drain, and the audit record of a second, rejected one.
    fn stored_at(level: u32) -> [String; 2] {
        let mut world = World::new(2, 1_024);
        world.state.level = level;
        world.done(Command::StartDrain {
            node: NodeId(2),
            reason: String::new(),
            with_storage: false,
        });
        let (index, first) = world.log.pop().unwrap();
        let second = Envelope {
            request: RequestId("second".into()),
            asked: Some(Asked {
                from: String::new(),
                reason: String::new(),
                method: String::new(),
                content: 1,
            }),
            ..first
        };
        world.state.apply(LogIndex(index.0 + 1), &second);
        [
            world.state.events.back().unwrap().detail.clone(),
            world.state.trust.audit.back().unwrap().refused.clone(),
        ]
    }

    #[test]
    fn the_wording_of_stored_text_follows_the_level() {
        assert_eq!(
            stored_at(REVISED_WORDING - 1),
            [
                "n2 is being emptied",
                "n2 is being drained already; watch it: clusterctl node show n2"
            ]
        );
        assert_eq!(
            stored_at(REVISED_WORDING),
            [
                "draining n2",
                "n2 is already being drained; to follow the progress: clusterctl node show n2"
            ]
        );
    }
}
