//! Reads all pages of a paginated list.

use crate::admin::Page;

/// Fetches all pages. `ask` returns one page's objects and the next page's token.
pub async fn all<T, E>(
    mut ask: impl AsyncFnMut(Option<Page>) -> Result<(Vec<T>, String), E>,
) -> Result<Vec<T>, E> {
    let (mut all, mut token) = (Vec::new(), String::new());
    loop {
        let page = Page {
            size: 0,
            token: token.clone(),
        };
        let (objects, next) = ask(Some(page)).await?;
        // Stop at an empty page or a repeated token, which would loop forever.
        let on = !next.is_empty() && next != token && !objects.is_empty();
        all.extend(objects);
        if !on {
            return Ok(all);
        }
        token = next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_page_is_asked_for_once() {
        let mut asked = Vec::new();
        let got = all(async |page: Option<Page>| {
            let token = page.unwrap_or_default().token;
            asked.push(token.clone());
            Ok::<_, ()>(match token.as_str() {
                "" => (vec![1, 2], "2".to_owned()),
                "2" => (vec![3], "3".to_owned()),
                _ => (vec![4], "3".to_owned()),
            })
        })
        .await;
        assert_eq!(got, Ok(vec![1, 2, 3, 4]));
        assert_eq!(asked, ["", "2", "3"]);
    }
}
