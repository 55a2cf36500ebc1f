//! Makes traditional and simplified Chinese characters equal, with the character tables of OpenCC.
//!
//! For the index, each character is converted on its own, so a prefix of a word becomes a prefix of the converted word. Only
//! characters of three bytes are converted, and only into such characters, so every word keeps its byte offsets.

use std::sync::LazyLock;

use hanconv::RawDictionary;
use hashbrown::{HashMap, HashSet};

/// The length of each character that [`cjk_character`] accepts.
pub const CJK_BYTES: usize = 3;

// Constants keep the crate's other dictionaries, which have 1 MB, out of the program.
const TRADITIONAL_TO_SIMPLIFIED: &str = RawDictionary::TSCharacters.text();
const STANDARD_TO_REGIONAL: [&str; 2] = [
    RawDictionary::TWVariants.text(),
    RawDictionary::HKVariants.text(),
];
const TAIWANESE_EXCEPTIONS: &str = RawDictionary::TWVariantsRevPhrases.text();

/// What a character is converted to.
#[derive(Clone, Copy)]
struct Forms {
    /// The character that simplified text normally has in its place.
    simplified: char,
    /// The character that the index has in its place. It differs from `simplified` if simplified text uses both: 瞭 stays in 瞭望,
    /// but 瞭解 is written 了解.
    indexed: char,
}

/// It has about 3,000 entries, and is built when the first one is needed.
static FORMS: LazyLock<HashMap<char, Forms>> = LazyLock::new(read_tables);

/// The CJK or full-width character at the start of `text`.
pub fn cjk_character(text: &[u8]) -> Option<char> {
    let character = str::from_utf8(text.get(..CJK_BYTES)?)
        .ok()?
        .chars()
        .next()?;
    matches!(character, '\u{3000}'..='\u{9fff}' | '\u{f900}'..='\u{ffef}').then_some(character)
}

/// The usual simplified spelling of a text, which decides where its words end.
pub fn simplify(characters: impl Iterator<Item = char>) -> String {
    /// Taiwan writes the frequent particle 着 as 著. These are the words in which 著 is not that particle, such as 著名.
    static EXCEPTIONS: LazyLock<HashSet<Vec<char>>> = LazyLock::new(|| {
        let lines = TAIWANESE_EXCEPTIONS.lines();
        let words = lines.filter_map(|line| Some(line.split_once('\t')?.0));
        words
            .map(|word| word.chars().map(simplified).collect())
            .collect()
    });
    let characters: Vec<char> = characters.map(simplified).collect();
    let is_in_exception = |at: usize| {
        let with_neighbors = &characters[at.saturating_sub(1)..characters.len().min(at + 2)];
        let mut pairs = with_neighbors.windows(2);
        pairs.any(|pair| EXCEPTIONS.contains(pair))
    };
    let spell = |(at, character): (usize, &char)| match character {
        '著' if !is_in_exception(at) => '着',
        other => *other,
    };
    characters.iter().enumerate().map(spell).collect()
}

fn simplified(character: char) -> char {
    FORMS
        .get(&character)
        .map_or(character, |forms| forms.simplified)
}

/// Replaces each Chinese character with the one that stands for all its forms.
pub fn unify_scripts(text: &mut [u8]) {
    for at in 0..text.len() {
        if !text[at].is_ascii()
            && let Some(character) = cjk_character(&text[at..])
            && let Some(forms) = FORMS.get(&character)
        {
            forms.indexed.encode_utf8(&mut text[at..]);
        }
    }
}

/// The lines of a table. Each has a character, and then its counterparts with the most common one first.
fn entries(table: &str) -> impl Iterator<Item = (char, Vec<char>)> {
    table.lines().filter_map(|line| {
        let (character, counterparts) = line.split_once('\t')?;
        let counterparts: Vec<char> = counterparts
            .split(' ')
            .filter_map(|counterpart| cjk_character(counterpart.as_bytes()))
            .collect();
        let character = cjk_character(character.as_bytes())?;
        (!counterparts.is_empty()).then_some((character, counterparts))
    })
}

fn read_tables() -> HashMap<char, Forms> {
    let mut table = HashMap::new();
    let mut known = HashSet::new();
    for (traditional, counterparts) in entries(TRADITIONAL_TO_SIMPLIFIED) {
        let simplified = counterparts[0];
        let other = counterparts.iter().find(|other| **other != traditional);
        let indexed = other.copied().unwrap_or(simplified);
        table.insert(
            traditional,
            Forms {
                simplified,
                indexed,
            },
        );
        known.insert(traditional);
        known.extend(counterparts);
    }
    // Taiwan and Hong Kong write a few characters in forms that the first table lacks.
    for (standard, variants) in STANDARD_TO_REGIONAL.into_iter().flat_map(entries) {
        for variant in variants.into_iter().filter(|form| !known.contains(form)) {
            let forms = table.get(&standard).copied().unwrap_or(Forms {
                simplified: variant,
                indexed: standard,
            });
            table.insert(variant, forms);
        }
    }
    // A few results are converted again. Following them here makes a second conversion of a word change nothing.
    let direct = table.clone();
    for forms in table.values_mut() {
        if let Some(next) = direct.get(&forms.indexed) {
            forms.indexed = next.indexed;
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unified(text: &str) -> String {
        let mut bytes = text.as_bytes().to_vec();
        unify_scripts(&mut bytes);
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn all_forms_of_a_word_become_equal() {
        assert_eq!(unified("a經濟é發展𠀀"), "a经济é发展𠀀");
        for (traditional, simplified) in [
            ("頭髮", "头发"),
            ("裡裏", "里里"),
            ("看著", "看着"),
            ("瞭解", "了解"),
            ("説話", "说话"),
            ("什麼", "什么"),
        ] {
            assert_eq!(unified(traditional), simplified);
        }
    }

    #[test]
    fn a_particle_is_simplified_outside_the_words_that_keep_it() {
        assert_eq!(simplify("著看著顯著的著作".chars()), "着看着显著的著作");
    }

    #[test]
    fn a_second_conversion_changes_nothing() {
        for character in FORMS.keys() {
            let once = unified(&character.to_string());
            assert_eq!(unified(&once), once, "{character}");
        }
    }
}
