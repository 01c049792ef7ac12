# The Go linters of `make lint`.
version: "2"
run:
  build-tags: [lab, kubernetes, upgrade, bugs]
  relative-path-mode: cfg
  allow-parallel-runners: true
linters:
  default: none
  enable: [errcheck, errorlint, govet, staticcheck, unused]
  settings:
    errcheck:
      exclude-functions: # these never fail
        - (*github.com/cespare/xxhash/v2.Digest).Write
        - (*github.com/cespare/xxhash/v2.Digest).WriteString
    staticcheck:
      # The defaults of staticcheck itself. QF are refactorings for editors, not findings.
      checks: [all, -QF*, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022, -ST1023]
  exclusions:
    # Close, Flush, printing and removing. Code that needs durability checks Sync.
    presets: [std-error-handling]
    rules:
      # An error may wrap a sentinel and only quote its cause, so that it has exactly one class.
      - linters: [errorlint]
        text: non-wrapping format verb
        source: '%w|cairn\.Err'
      # These two signal by identity. A wrapped io.EOF is a truncated stream, and not its end.
      - linters: [errorlint]
        source: '(==|!=|case) (io\.EOF|raft\.ErrLogNotFound)\b'
issues:
  max-issues-per-linter: 0
  max-same-issues: 0
  uniq-by-line: false
