package cli

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
)

// confirm asks the user to confirm a destructive action, unless --yes or --dry-run is set. If there
// is no terminal to ask on, it returns an error when needsYes is true, and nil otherwise. Commands
// set needsYes if they also destroy objects other than the one the user named.
func (r *runner) confirm(ctx context.Context, needsYes bool, format string, args ...any) error {
	if r.flags.change.yes || r.flags.change.dryRun {
		return nil
	}
	prompt := fmt.Sprintf(format, args...)
	if r.currentProject != "" {
		prompt = "project " + r.currentProject + ": " + prompt
	}
	return r.App.confirm(ctx, needsYes, sanitizeLine(prompt))
}

// confirm prints the details and then prompts for confirmation.
func (a *App) confirm(ctx context.Context, needsYes bool, prompt string, details ...string) error {
	if !a.Terminal(a.Stdin) {
		if needsYes {
			return usagef("%s: cannot ask for confirmation: stdin is not a terminal; to confirm, pass --yes", prompt)
		}
		return nil
	}
	for _, line := range details {
		a.notef("%s", line)
	}
	fmt.Fprintf(a.Stderr, "%s. Continue? [y/N] ", prompt)
	answer, err := a.readLine(ctx)
	if err != nil {
		return fmt.Errorf("%s: %w", prompt, err)
	}
	if answer = strings.ToLower(strings.TrimSpace(answer)); answer != "y" && answer != "yes" {
		return preconditionf("%s: not confirmed; nothing was changed", prompt)
	}
	return nil
}

// willPrompt reports whether confirm will prompt. Commands use it to skip lookups that only the
// prompt needs.
func (r *runner) willPrompt() bool {
	return !r.flags.change.yes && !r.flags.change.dryRun && r.Terminal(r.Stdin)
}

// printNewNotes prints and returns the notes, except those that a dry run has shown already.
func (r *runner) printNewNotes(ref string, notes, shown []string) []string {
	notes = slices.DeleteFunc(slices.Clone(notes), func(note string) bool { return slices.Contains(shown, note) })
	r.printNotes(ref, notes)
	return notes
}

// readLine reads a line from stdin. A terminal read cannot be interrupted, so readLine abandons it
// if ctx is cancelled; the process is then about to exit.
func (a *App) readLine(ctx context.Context) (string, error) {
	lines := make(chan string, 1)
	go func() {
		// A read error such as EOF leaves the answer empty, which does not confirm.
		// Do not read ahead, because a second question may follow.
		var line []byte
		for b := make([]byte, 1); b[0] != '\n'; line = append(line, b[0]) {
			if _, err := io.ReadFull(a.Stdin, b); err != nil {
				break
			}
		}
		lines <- string(line)
	}()
	select {
	case line := <-lines:
		return line, nil
	case <-ctx.Done():
		return "", ctx.Err()
	}
}
