//! Paginates long lists. A page starts after the last object of the previous one, so concurrent changes do not shift
//! it.

use std::fmt::Display;
use std::str::FromStr;

use proto::admin::Page;
use tonic::Status;

use super::error::invalid;

/// A VM's view can take about 5 KiB, and clients accept messages of 4 MiB.
pub(super) const OBJECTS_MAX: usize = 500;

/// Returns the requested page of `objects`, which must be sorted by key, and the next page's token, which is empty at
/// the end.
pub(super) fn cut<K, T>(
    page: Option<Page>,
    max: usize,
    objects: impl IntoIterator<Item = (K, T)>,
) -> Result<(Vec<T>, String), Status>
where
    K: Ord + Display + FromStr,
{
    let Page { size, token } = page.unwrap_or_default();
    let after: Option<K> = match token.as_str() {
        "" => None,
        text => Some(text.parse().map_err(|_| {
            invalid(format!(
                "invalid page token `{}`; start without one, then pass the `next_page` of each reply",
                text.escape_debug().take(64).collect::<String>()
            ))
        })?),
    };
    let size = match size as usize {
        0 => max,
        size => size.min(max),
    };
    let mut left = objects
        .into_iter()
        .skip_while(|(key, _)| after.as_ref().is_some_and(|after| key <= after));
    let (mut given, mut last) = (Vec::new(), None);
    for (key, object) in left.by_ref().take(size) {
        given.push(object);
        last = Some(key);
    }
    let next = last.filter(|_| left.next().is_some());
    Ok((given, next.map_or_else(String::new, |key| key.to_string())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(size: u32, token: &str) -> Option<Page> {
        Some(Page {
            size,
            token: token.into(),
        })
    }

    fn of(numbers: &[u64], page: Option<Page>) -> (Vec<u64>, String) {
        cut(page, 4, numbers.iter().map(|&number| (number, number))).expect("a page")
    }

    #[test]
    fn concurrent_changes_do_not_shift_pages() {
        let all = [1, 3, 5, 7, 9];
        assert_eq!(of(&all, page(2, "")), (vec![1, 3], "3".into()));
        // 3 was removed and 4 was added.
        assert_eq!(of(&[1, 4, 5, 7, 9], page(2, "3")), (vec![4, 5], "5".into()));
        assert_eq!(of(&all, page(2, "5")), (vec![7, 9], String::new()));
        assert_eq!(of(&all, page(2, "9")), (vec![], String::new()));
    }

    #[test]
    fn page_size_is_capped() {
        let all = [1, 2, 3, 4, 5, 6];
        for asked in [None, page(0, ""), page(u32::MAX, "")] {
            assert_eq!(of(&all, asked), (vec![1, 2, 3, 4], "4".into()));
        }
    }

    #[test]
    fn invalid_page_token_is_refused() {
        let refused = cut(page(2, "x\n"), 4, [(1_u64, ())]).unwrap_err();
        assert!(refused.message().contains("next_page"), "{refused}");
    }
}
