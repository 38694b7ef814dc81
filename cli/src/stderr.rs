//! Replaces `eprint!` and `eprintln!` throughout this crate with versions that escape control characters, so that no
//! message can omit the escaping. Standard output goes through `output`.

macro_rules! eprint {
    ($($argument:tt)*) => {
        std::eprint!("{}", user_text::escape::lines(&format!($($argument)*)))
    };
}

macro_rules! eprintln {
    () => {
        std::eprintln!()
    };
    ($($argument:tt)*) => {
        std::eprintln!("{}", user_text::escape::lines(&format!($($argument)*)))
    };
}
