"""Says which code a build was: its commit and whether files had changed, or else its image or its version.

A build's *name*, such as `current` or `git:main`, means other code every night. Its *identity* does not.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from splitbrain.harness.util.program_name import VERSION

SHORT_HASH_LENGTH = 12


class BuildIdentity(msgspec.Struct, frozen=True, omit_defaults=True):
    """At most one of `commit`, `image` and `version` is set. With none, the identity is unknown, and false."""

    commit: str = ""
    dirty: bool = False  # whether files differed from the commit
    image: str = ""  # the digest; for a Compose file with several images, all of them
    version: str = ""  # the first line that the store's version command printed

    def __bool__(self) -> bool:
        return bool(self.commit or self.image or self.version)

    @property
    def label(self) -> str:
        """Such as "4e515cfca945", "4e515cfca945+changes" or "image 0b1c2d3e4f5a". Empty if it is unknown."""
        if self.commit:
            return self.commit[:SHORT_HASH_LENGTH] + ("+changes" if self.dirty else "")
        if self.image:
            return "image " + "+".join(
                digest.removeprefix("sha256:")[:SHORT_HASH_LENGTH] for digest in self.image.split()
            )
        return self.version

    def describe(self, name: str) -> str:
        """Returns a build's name with its identity, such as "current at 4e515cfca945"."""
        return f"{name} at {self.label}" if self else name


def identify_build(build: str, facts: Mapping[str, Any], image: str, version: str) -> BuildIdentity:
    """`build` is the value of `--build`, and `facts` are what the adapter has recorded about the sources."""
    # The sources of a store with a repository are described even if an image runs in their place.
    if facts.get("revision") and not build.startswith("image:"):
        return BuildIdentity(commit=str(facts["revision"]), dirty=bool(facts.get("dirty")))
    return BuildIdentity(image=image) if image else BuildIdentity(version=version)


def identify_builtin_store(commit: str, *, dirty: bool, release: str = VERSION) -> BuildIdentity:
    """Returns the identity of the built-in store's working tree. An installed one has only Splitbrain's version."""
    if commit:
        return BuildIdentity(commit=commit, dirty=dirty)
    return BuildIdentity(version=f"Splitbrain {release}" if release else "")
