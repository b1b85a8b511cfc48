"""Build the documentation as a site: ``make docs``.

The pages are written for GitHub, and know nothing of Sphinx. So the build has four steps:

1. :mod:`.references` generates further pages from the code.
2. :mod:`.sources` copies all pages to build/docs-source, adapts their links, and adds the navigation.
3. Sphinx turns them into build/docs, with the settings of conf.py. Any warning is an error.
4. :mod:`.checks` follows the links of the result.

Each build starts from nothing: an incremental one would not repeat the warnings of unchanged pages.
"""
