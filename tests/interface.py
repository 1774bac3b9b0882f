#!/usr/bin/env python3
"""Tests that scripts/check/interface.py fails on each kind of break, and passes once the changelog lists it."""

import runpy
import shutil
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
SCRIPT = runpy.run_path(str(ROOT / "scripts/check/interface.py"))

# Each has a file, a text in it, its replacement, and the names that the changelog needs.
BREAKS = [
    ("docs/reference/cli.md", "### aspen put\n", "### aspen store\n", "`aspen put`"),
    ("docs/reference/cli.md", "| `--dry-run` | Print what would", "| `--try` | ", "`aspen-node repair --dry-run`"),
    ("docs/reference/cli.md", "| `--json` | Print results", "| `--json <STYLE>` | ", "`aspen --json`"),
    ("docs/reference/configuration.md", "### `data_dir`", "### `directory`", "`data_dir`"),
    ("docs/reference/configuration.md", ", `ASPEN_NODE_ID`", "", "`node_id` and `ASPEN_NODE_ID`"),
    ("src/api/openapi.json", '"/doctor":', '"/diagnosis":', "`GET /doctor`"),
    ("docs/reference/errors.md", "| `bad_json` | 400", "| `bad_json` | 422", "`bad_json`"),
    ("docs/reference/metrics.md", "`aspen_puts_total` | counter", "`aspen_puts_total` | gauge", "`aspen_puts_total`"),
    ("docs/nixos-options.md", "## services.aspen.nodeId\n", "## services.aspen.id\n", "`services.aspen.nodeId`"),
    ("examples/hello.rs", "greeting", "welcome", "`examples/hello.rs`"),
]


class InterfaceTest(unittest.TestCase):
    def setUp(self):
        """Freezes a copy of this tree as a release."""
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for directory in ("docs", "examples", "src"):
            shutil.copytree(ROOT / directory, self.root / directory, symlinks=True)
        (self.root / "Cargo.toml").write_text('[workspace.package]\nversion = "7.0.0"\n')
        self.baseline = self.root / SCRIPT["BASELINE"]
        SCRIPT["freeze"](self.root, self.baseline)

    def check(self, steps="", elsewhere=""):
        (self.root / "CHANGELOG.md").write_text(
            f"## 8.0.0\n\n### Upgrading from 7.0.0\n\n{steps}\n\n### Added\n\n{elsewhere}\n\n"
            f"## 7.0.0\n\n### Upgrading from 6.0.0\n\n{elsewhere}\n"
        )
        return SCRIPT["check"](self.root)

    def assert_needs(self, names):
        self.assertTrue(self.check())
        self.assertTrue(self.check(steps="`other`", elsewhere=names))
        self.assertEqual(self.check(steps=names), [])

    def test_a_break_fails_unless_the_upgrade_steps_name_it(self):
        self.assertEqual(self.check(), [])
        for name, old, new, names in BREAKS:
            with self.subTest(names):
                file = self.root / name.replace("examples", f"{SCRIPT['BASELINE']}/programs")
                text = file.read_text()
                self.assertIn(old, text)
                file.write_text(text.replace(old, new))
                try:
                    self.assert_needs(names)
                finally:
                    file.write_text(text)

    def test_a_rust_item_of_the_guides_cannot_become_private_unlisted(self):
        for file in (self.root / "src/client").rglob("*.rs"):
            file.write_text(file.read_text().replace("pub async fn try_lock", "async fn try_lock"))
        self.assertTrue(self.check(steps="`try_lock_for`"))
        self.assert_needs("| `KvClient::try_lock` | `lock` |")


if __name__ == "__main__":
    unittest.main()
