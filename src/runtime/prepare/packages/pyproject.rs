//! Installs a project that has a `pyproject.toml` but no `uv.lock`: its dependencies, and its own
//! package as `pip install -e .` does. Writes no lock file.

use std::fs;
use std::os::unix::ffi::OsStrExt as _;

use toml::Value;

use super::{Format, Installation, poetry, read_toml, text};
use crate::runtime::prepare::python::site_packages;
use crate::runtime::prepare::{PrepareError, output};

const NAME: &str = "pyproject.toml";

pub(super) fn install(installation: &Installation<'_>) -> Result<(), PrepareError> {
    let project = read_toml(&installation.list.with_file_name(NAME));
    let project = Value::Table(project.map_err(|why| installation.mistake(&why))?);
    let tool = |name: &str| project.get("tool")?.get(name);
    let is_poetry = tool("poetry").is_some() || Format::of(installation.list) == Format::PoetryLock;
    if is_poetry {
        poetry::install(installation, &project)?;
    } else {
        installation.create(&[])?;
        installation.run(installation.pip_install().args(["-r", NAME]))?;
    }
    let is_off = |name, key| tool(name).and_then(|it| it.get(key)?.as_bool()) == Some(false);
    if is_off("poetry", "package-mode") || is_off("uv", "package") {
        return Ok(());
    }
    let mut editable = installation.pip_install();
    editable.args(["--no-deps", "-e", "."]);
    let has_backend = project.get("build-system").is_some();
    if has_backend && !is_poetry {
        let _building = installation.lock_builds()?;
        return installation.run(&mut editable).map(drop);
    }
    // Many of these projects are only scripts, and cannot be built. They run without that.
    let about = project.get("project").or_else(|| tool("poetry"));
    let name = about.and_then(|about| text(about, "name")).unwrap_or("src").replace('-', "_");
    let folder = installation.folder();
    let seems_package = has_backend
        || tool("setuptools").is_some()
        || ["src", "setup.py", &name].iter().any(|name| folder.join(name).exists());
    let _building = seems_package.then(|| installation.lock_builds()).transpose()?;
    if seems_package && output(editable.env("UV_HTTP_RETRIES", "0"))?.status.success() {
        return Ok(());
    }
    let root = folder.canonicalize()?;
    let paths = [root.join("src"), root].map(|path| [path.as_os_str().as_bytes(), b"\n"].concat());
    if let Some(site) = site_packages(&installation.environment()) {
        fs::write(site.join("_gpuvine_project.pth"), paths.concat())?;
    }
    Ok(())
}
