name: Bug report
description: Report something that does not work as documented.
body:
  - type: markdown
    attributes:
      value: >-
        **Do not report a vulnerability here.** `SECURITY.md`, at the root of this repository, says what counts as one
        and how to report it privately.
  - type: textarea
    id: problem
    attributes:
      label: What happened?
      description: Say what you expected, and give the steps or a short program that shows the problem, with the whole error.
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Version
      description: >-
        Give the output of `fencelock --version`, `cargo tree -i fencelock --depth 0` or `pip show fencelock`, and your
        operating system. If your clients run several versions, list them all.
    validations:
      required: true
  - type: textarea
    id: doctor
    attributes:
      label: Output of doctor
      description: >-
        Run `fencelock doctor --store URL` on the affected host, with the settings that your program uses. If you cannot
        run it, say which store you use and its version. **Check the output for secrets before you paste it**, because it
        shows your settings, addresses and metadata. Remove passwords, lease tokens and tickets from any logs too.
      render: text
    validations:
      required: true
