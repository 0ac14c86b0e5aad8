"""Asks GitPython what experiment trackers like MLflow ask it."""

import git

repo = git.Repo(".", search_parent_directories=True)
commit = repo.head.commit
print("root", repo.working_tree_dir, repo.git.rev_parse("--show-toplevel"))
print("commit", commit.hexsha, commit.author.email, commit.message.strip())
print("branch", repo.active_branch.name, [tag.name for tag in repo.tags])
print("remote", [remote.url for remote in repo.remotes])
print("dirty", repo.is_dirty(), repo.untracked_files, [it.a_path for it in repo.index.diff(None)])
print("tracked", sorted(path for path, _ in repo.index.entries))
print(repo.git.describe("--tags", "--always", "--dirty"))
print(repo.git.diff("HEAD"))
