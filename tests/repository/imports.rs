//! Which source file imports which. An import leads to the file that defines the item, through any re-exports.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The files that each file imports, by their paths below `src`.
pub(crate) type Graph = BTreeMap<String, BTreeSet<String>>;

type Path = Vec<String>;

#[derive(Default)]
struct Module {
    file: String,
    /// The path behind each name that a `use` introduces.
    names: BTreeMap<String, Path>,
    /// Every path in the code, and whether it is a re-export.
    paths: Vec<(Path, bool)>,
}

/// Takes each file's path below `src`, and its text.
pub(crate) fn graph(files: &[(String, String)]) -> Graph {
    let module = |(file, text): &(String, String)| {
        let parts =
            file.trim_end_matches(".rs").split('/').filter(|part| !["mod", "lib", "main"].contains(part));
        (parts.map(str::to_owned).collect(), Module { file: file.clone(), ..parse(&tokens(text)) })
    };
    let modules: BTreeMap<Path, Module> = files.iter().map(module).collect();
    let edges = |(here, module): (&Path, &Module)| {
        let targets = module.paths.iter().filter_map(|(path, is_export)| {
            let target = resolve(&modules, here, path)?;
            (target != *here && !(*is_export && target.starts_with(here)))
                .then(|| modules[&target].file.clone())
        });
        (module.file.clone(), targets.collect())
    };
    modules.iter().map(edges).collect()
}

/// The shortest cycle through each file that is on one, without repetitions.
pub(crate) fn cycles(graph: &Graph) -> Vec<String> {
    let through = |start: &str| {
        let (mut open, mut seen) = (VecDeque::from([vec![start]]), BTreeSet::new());
        while let Some(mut route) = open.pop_front() {
            for next in graph.get(route[route.len() - 1]).into_iter().flatten() {
                if next == start {
                    let first = (0..route.len()).min_by_key(|at| route[*at])?;
                    route.rotate_left(first);
                    return Some(format!("{} -> {}", route.join(" -> "), route[0]));
                }
                if seen.insert(next) {
                    open.push_back([&route[..], &[next.as_str()]].concat());
                }
            }
        }
        None
    };
    graph.keys().filter_map(|file| through(file)).collect::<BTreeSet<_>>().into_iter().collect()
}

/// The module that is, or defines, what a path names. `None` for another crate.
fn resolve(modules: &BTreeMap<Path, Module>, here: &Path, path: &[String]) -> Option<Path> {
    let mut at = here.clone();
    for (index, name) in path.iter().enumerate() {
        let child = [&at[..], std::slice::from_ref(name)].concat();
        match (name.as_str(), modules.get(&at)?.names.get(name)) {
            ("crate", _) => at.clear(),
            ("super", _) => drop(at.pop()),
            ("self", _) => {}
            _ if modules.contains_key(&child) => at = child,
            (_, Some(origin)) if origin[0] == *name => return None,
            (_, Some(origin)) => return resolve(modules, &at, &[origin, &path[index + 1..]].concat()),
            _ if index == 0 => return None,
            _ => break,
        }
    }
    modules.contains_key(&at).then_some(at)
}

/// Words and punctuation, without comments, strings, and the unit tests at the end.
fn tokens(text: &str) -> Vec<&str> {
    let is_word = |char: char| char.is_alphanumeric() || char == '_';
    let (mut rest, mut tokens) = (text.split("\nmod tests {").next().unwrap_or_default(), Vec::new());
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '/' if rest.starts_with("//") => rest.find('\n').unwrap_or(rest.len()),
            '\'' if rest.starts_with("'\"'") => 3,
            '"' => {
                let mut is_escaped = false;
                let end = rest[1..].find(|char| {
                    let ends = char == '"' && !is_escaped;
                    is_escaped = char == '\\' && !is_escaped;
                    ends
                });
                end.map_or(rest.len(), |end| end + 2)
            }
            ':' if rest.starts_with("::") => 2,
            _ if is_word(first) => rest.find(|char| !is_word(char)).unwrap_or(rest.len()),
            _ => first.len_utf8(),
        };
        if !first.is_whitespace() && !rest.starts_with("//") {
            tokens.push(&rest[..length]);
        }
        rest = &rest[length..];
    }
    tokens
}

fn parse(mut tokens: &[&str]) -> Module {
    let (mut module, mut is_public) = (Module::default(), false);
    loop {
        let follows_pub = std::mem::take(&mut is_public);
        match tokens {
            [] => return module,
            ["pub", "(", ..] => {
                let end = tokens.iter().position(|token| *token == ")").expect("the end of a visibility");
                (tokens, is_public) = (&tokens[end + 1..], true);
            }
            ["pub", rest @ ..] => (tokens, is_public) = (rest, true),
            ["use", rest @ ..] => {
                tokens = rest;
                for (name, path) in tree(&mut tokens, Vec::new()) {
                    module.names.insert(name, path.clone());
                    module.paths.push((path, follows_pub));
                }
            }
            [first, "::", ..] if first.starts_with(char::is_alphabetic) => {
                module.paths.extend(tree(&mut tokens, Vec::new()).into_iter().map(|(_, path)| (path, false)));
            }
            [_, rest @ ..] => tokens = rest,
        }
    }
}

/// Consumes a path or a tree of paths. Returns each with the name that it introduces.
fn tree(tokens: &mut &[&str], mut path: Path) -> Vec<(String, Path)> {
    loop {
        match **tokens {
            ["{", ..] => {
                let mut leaves = Vec::new();
                while let ["{" | ",", ref rest @ ..] = **tokens {
                    *tokens = rest;
                    if rest.first() != Some(&"}") {
                        leaves.extend(tree(tokens, path.clone()));
                    }
                }
                *tokens = &tokens[1..];
                return leaves;
            }
            [name, "::", ref rest @ ..] => {
                path.push(name.to_owned());
                *tokens = rest;
            }
            [name, "as", alias, ref rest @ ..] | [name @ alias, ref rest @ ..] => {
                path.extend((name != "self").then(|| name.to_owned()));
                *tokens = rest;
                let alias = if alias == "self" { &path[path.len() - 1] } else { alias };
                return vec![(alias.to_owned(), path)];
            }
            [] => return Vec::new(),
        }
    }
}
