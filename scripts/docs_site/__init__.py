"""Build the documentation site (``make docs``).

The pages are written as plain GitHub Markdown, so the build has to adapt them for Sphinx:

1. :mod:`.references` generates reference pages from the code.
2. :mod:`.sources` copies all pages to build/docs-source, rewrites their links and adds navigation.
3. Sphinx renders them into build/docs using conf.py. Warnings are treated as errors.
4. :mod:`.checks` validates the links in the output.

Every build starts from scratch, because an incremental build would not report warnings for unchanged pages.
"""
