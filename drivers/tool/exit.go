package tool

// NewExitError returns the error that Machine would report for a tool that exited with code. It is
// for other Runners, such as simulators.
func NewExitError(c Cmd, code int, stdout, stderr []byte) *ExitError {
	return &ExitError{Cmd: c.String(), Code: code, Stdout: stdout, Stderr: stderr, summary: c.redact(summarizeOutput(stderr))}
}
