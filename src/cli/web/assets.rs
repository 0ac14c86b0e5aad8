//! The files of the page, embedded in the program.

/// Names and contents of files in `page/`.
macro_rules! embed {
    ($($name:literal)*) => { &[$(($name, include_str!(concat!("page/", $name)))),*] };
}

const FILES: &[(&str, &str)] = embed![
    "actions.js" "api.js" "board.css" "board.js" "compare.js" "curves.js" "dom.js" "elements.js"
    "files.js" "findings.js" "format.js" "icon.svg" "index.html" "job.js" "jobs.js" "log.js"
    "main.js" "metrics.css" "metrics.js" "node.js" "nodes.js" "parts.js" "ports.js" "processes.js"
    "queue.js" "screen.js" "services.js" "store.js" "style.css" "tiles.js" "timeline.js" "usage.js"
    "views.css" "vendor/uPlot.esm.js" "vendor/uPlot.min.css"
];

/// More views for the page, as `testnet watch` has one.
///
/// The page calls the default export of `script` once, with the `Page` of `page/types.d.ts`:
///
/// ```js
/// export default function (page) {
///   page.addView({ id: "links", title: "Links", isDefault: true, open(root, signal) {
///     page.watch(signal, ({ mesh }) => root.replaceChildren(`${mesh.nodes.length} nodes`));
///   } });
/// }
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct Extension {
    /// A JavaScript module.
    pub script: &'static str,
    /// A style sheet. It can use the variables of `page/style.css`.
    pub style: &'static str,
    /// Names and contents of more modules. `script` imports them as `./NAME`.
    pub modules: &'static [(&'static str, &'static str)],
}

/// The media type and the content of the file at this path of a URL.
pub(super) fn find(path: &str, extension: &Extension) -> Option<(&'static str, &'static str)> {
    let among = |files: &[(&str, &'static str)], name: &str| {
        files.iter().find(|(known, _)| *known == name).map(|(_, content)| *content)
    };
    let name = if path == "/" { "index.html" } else { path.strip_prefix('/')? };
    let content = match name.strip_prefix("extension/") {
        Some("extension.js") => extension.script,
        Some("extension.css") => extension.style,
        Some(module) => among(extension.modules, module)?,
        None => among(FILES, name)?,
    };
    let media_type = match name.rsplit_once('.')?.1 {
        "css" => "text/css; charset=utf-8",
        "html" => "text/html; charset=utf-8",
        "js" | "mjs" => "text/javascript; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => return None,
    };
    Some((media_type, content))
}
