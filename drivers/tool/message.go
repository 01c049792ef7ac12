package tool

import (
	"errors"
	"fmt"
	"regexp"
)

// Messages maps patterns in a tool's stderr to sentinel errors. The first match wins, so more
// specific patterns must come first.
type Messages []struct {
	Text *regexp.Regexp
	Is   error
}

// Diagnose wraps a tool's ExitError with the sentinel error that matches its stderr. It returns err
// unchanged if no pattern matches or a signal killed the tool.
func (m Messages) Diagnose(err error) error {
	var exit *ExitError
	if !errors.As(err, &exit) || exit.Code < 0 {
		return err
	}
	for _, known := range m {
		if known.Text.Match(exit.Stderr) {
			return fmt.Errorf("%w: %w", err, known.Is)
		}
	}
	return err
}
