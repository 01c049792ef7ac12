package backup

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Exit codes of restic. The last three are there since 0.17; before that it ended with 1, and a text tells them apart.
const (
	exitFatal      = 1
	exitIncomplete = 3
	exitMissing    = 10
	exitLocked     = 11
	exitPassword   = 12
)

var texts = []struct {
	text *regexp.Regexp
	code int
}{
	// Restic 0.14 asks this after any error, so the cause must be that of a directory, SFTP or S3 for an absent file.
	{regexp.MustCompile(`(?m)(no such file or directory|file does not exist|The specified (key|bucket) does not exist\.?)\nIs there a repository at the following location\?$`), exitMissing},
	{regexp.MustCompile(`(?m)^unable to create lock in backend: repository is already locked`), exitLocked},
	{regexp.MustCompile(`(?m)^Fatal: wrong password or no key found$`), exitPassword},
}

// explain turns the end of restic into what its user can do about it.
func (r *Repository) explain(err error) error {
	var exit *tool.ExitError
	switch {
	case err == nil:
		return nil
	case errors.Is(err, cairn.ErrNotSupported):
		return fmt.Errorf("repository %s: node %s has no restic; install the package restic there: %w", r.Name, r.Node, cairn.ErrPrecondition)
	case !errors.As(err, &exit) || exit.Code < 0:
		return fmt.Errorf("repository %s: %w", r.Name, err)
	}
	code := exit.Code
	for _, known := range texts {
		if code == exitFatal && known.text.Match(exit.Stderr) {
			code = known.code
		}
	}
	said := lastWords(exit.Stderr)
	switch {
	case code == exitMissing && r.hasKeys():
		return fmt.Errorf("repository %s: %s on node %s has keys but no file config; restore that file from a copy, and do not run restic init there: %w",
			r.Name, r.Location, r.Node, cairn.ErrPrecondition)
	case code == exitMissing:
		return fmt.Errorf("repository %s: does not exist at %s; if it did before, mount its disk; otherwise create it with `restic --repo '%[2]s' --password-file '%s' init` on node %s: %w",
			r.Name, r.Location, r.PasswordFile, r.Node, cairn.ErrPrecondition)
	case code == exitLocked:
		return fmt.Errorf("repository %s: is in use, or was in use when a machine failed less than half an hour ago; try again later: %w", r.Name, cairn.ErrBusy)
	case code == exitPassword:
		return fmt.Errorf("repository %s: its password differs from the one in %s on node %s; correct that file: %w", r.Name, r.PasswordFile, r.Node, cairn.ErrPrecondition)
	case strings.Contains(said, "no space left on device"):
		return fmt.Errorf("repository %s: a disk is full: %s; delete old backups, or free some space: %w", r.Name, said, cairn.ErrNoSpace)
	case code == exitIncomplete:
		return r.incomplete(said)
	}
	return fmt.Errorf("repository %s: restic on node %s: %s: %w", r.Name, r.Node, said, cairn.ErrPrecondition)
}

// hasKeys reports whether the location is a local directory with the remains of a repository.
func (r *Repository) hasKeys() bool {
	if !filepath.IsAbs(r.Location) {
		return false
	}
	keys, _ := os.ReadDir(filepath.Join(r.Location, "keys")) // only selects the message
	return len(keys) > 0
}

// explainListing reads the stderr of "restic snapshots", which exits with 0 even if it could not
// read some of the backups, or any.
func (r *Repository) explainListing(stderr []byte) (warnings []string, err error) {
	var unreadable []string
	for line := range strings.Lines(string(stderr)) {
		switch line = strings.TrimSpace(line); {
		case strings.HasPrefix(line, "could not load snapshots:"):
			return nil, fmt.Errorf("repository %s: restic on node %s: %s: %w", r.Name, r.Node, line, cairn.ErrPrecondition)
		case strings.HasPrefix(line, "could not load snapshot "), strings.HasPrefix(line, `Ignoring "`):
			unreadable = append(unreadable, line)
		}
	}
	if len(unreadable) == 0 {
		return nil, nil
	}
	return []string{fmt.Sprintf("repository %s: %d of its backups cannot be read and are left out (%s); run restic check on node %s",
		r.Name, len(unreadable), strings.ToValidUTF8(unreadable[0], "?"), r.Node)}, nil
}

// incomplete is the error for a share that restic cannot read all of.
func (r *Repository) incomplete(said string) error {
	return fmt.Errorf("repository %s: some files cannot be read, so there is no backup: %s: %w", r.Name, said, cairn.ErrCorrupt)
}

// leavesOut reports whether restic says that it goes on without something.
func leavesOut(line string) bool {
	var message struct {
		Kind   string `json:"message_type"`
		During string `json:"during"`
	}
	return json.Unmarshal([]byte(line), &message) == nil && message.Kind == "error" && message.During == "archival"
}

// lastWords is the line on stderr that says most: why restic has ended, or else the first thing that went wrong.
func lastWords(stderr []byte) string {
	var first string
	for line := range bytes.Lines(stderr) {
		text := strings.TrimSpace(string(line))
		var message struct {
			Kind    string `json:"message_type"`
			Message string `json:"message"` // of exit_error
			Item    string `json:"item"`    // of error
			Error   struct {
				Message string `json:"message"`
			} `json:"error"`
		}
		if json.Unmarshal(line, &message) == nil {
			text = strings.Trim(message.Message+message.Item+": "+message.Error.Message, ": ")
		}
		fatal, ok := strings.CutPrefix(text, "Fatal: ")
		if counts := first != "" && strings.HasPrefix(fatal, "There were "); ok && !counts {
			return strings.TrimSpace(fatal)
		}
		if first == "" {
			first = text
		}
	}
	return first
}
