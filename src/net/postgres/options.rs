//! Reads the parameter `options`, which a pooler may drop.

/// The value that `options` gives to a setting, by `-c NAME=VALUE` or `--NAME=VALUE`.
pub(super) fn setting(options: &str, wanted: &str) -> Option<String> {
    let mut words = words(options).into_iter();
    let mut found = None;
    while let Some(word) = words.next() {
        let assignment = match word.strip_prefix("-c").or_else(|| word.strip_prefix("--")) {
            Some("") => words.next().unwrap_or_default(),
            attached => attached.unwrap_or_default().to_owned(),
        };
        if let Some((name, value)) = assignment.split_once('=')
            && name.replace('-', "_").eq_ignore_ascii_case(wanted)
        {
            found = Some(value.to_owned());
        }
    }
    found
}

/// Splits at whitespace that no backslash precedes, as the server does.
fn words(options: &str) -> Vec<String> {
    let mut chars = options.chars();
    let mut words = Vec::new();
    let mut word = String::new();
    while let Some(char) = chars.next() {
        match char {
            '\\' => word.extend(chars.next()),
            _ if char.is_ascii_whitespace() => words.push(std::mem::take(&mut word)),
            _ => word.push(char),
        }
    }
    words.into_iter().chain([word]).filter(|word| !word.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_a_setting_is_found() {
        for options in [
            r"-csearch_path=a,\ b",
            r"-c role=x  -c  SEARCH_PATH=a,\ b",
            r"-csearch_path=c --search-path=a,\ b",
        ] {
            assert_eq!(setting(options, "search_path").as_deref(), Some("a, b"), "{options}");
        }
        assert_eq!(setting("-c application_name=search_path=a", "search_path"), None);
    }
}
