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

// Exit codes of restic. The last three exist since restic 0.17. Earlier versions exit with 1, and
// legacyErrorPatterns recognizes those cases by their text.
const (
	exitFatal      = 1
	exitIncomplete = 3
	exitMissing    = 10
	exitLocked     = 11
	exitPassword   = 12
)

var legacyErrorPatterns = []struct {
	text *regexp.Regexp
	code int
}{
	// Restic 0.14 prints "Is there a repository at the following location?" after any error, so
	// also require the "not found" text of the local, SFTP, REST or S3 backend.
	{regexp.MustCompile(`(?m)(no such file or directory|(file|<config/>) does not exist|The specified (key|bucket) does not exist\.?)\nIs there a repository at the following location\?$`), exitMissing},
	{regexp.MustCompile(`^Stat: The specified bucket does not exist`), exitMissing}, // See Repository.Check.
	{regexp.MustCompile(`(?m)^unable to create lock in backend: repository is already locked`), exitLocked},
	{regexp.MustCompile(`(?m)^Fatal: wrong password or no key found$`), exitPassword},
}

// removalDeniedPattern omits locks, which even an append-only server must let restic remove.
var removalDeniedPattern = regexp.MustCompile(`Remove\(<(snapshot|index|data|key)/.*(403 Forbidden|Access Denied)`)

// translateResticError converts a failure of restic to an error that tells the user what to do.
func (r *Repository) translateResticError(err error) error {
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
	for _, known := range legacyErrorPatterns {
		if code == exitFatal && known.text.Match(exit.Stderr) {
			code = known.code
		}
	}
	summary := summarizeResticStderr(exit.Stderr)
	switch {
	case code == exitMissing && r.hasLocalKeyFiles():
		return fmt.Errorf("repository %s: %s on node %s has keys but no file config; restore that file from a copy, and do not run restic init there: %w",
			r.Name, r.Location, r.Node, cairn.ErrPrecondition)
	case code == exitMissing && r.PasswordFile == "":
		return missingError{fmt.Errorf("repository %s: does not exist at %s on node %s; mount the same storage there on every node, or relocate the repository if it is lost: %w", r.Name, r.Location, r.Node, cairn.ErrPrecondition)}
	case code == exitPassword && r.PasswordFile == "":
		return passwordError{fmt.Errorf("repository %s: %s has another password; add the repository with that one: %w", r.Name, r.Location, cairn.ErrPrecondition)}
	case code == exitMissing:
		return fmt.Errorf("repository %s: does not exist at %s; if it did before, mount its disk; otherwise create it with `restic --repo '%[2]s' --password-file '%s' init` on node %s: %w",
			r.Name, r.Location, r.PasswordFile, r.Node, cairn.ErrPrecondition)
	case code == exitLocked:
		return fmt.Errorf("repository %s: is in use, or was in use when a machine failed less than half an hour ago; try again later: %w", r.Name, cairn.ErrBusy)
	case code == exitPassword:
		return fmt.Errorf("repository %s: its password differs from the one in %s on node %s; correct that file: %w", r.Name, r.PasswordFile, r.Node, cairn.ErrPrecondition)
	case noSpacePattern.MatchString(summary):
		return fmt.Errorf("repository %s: a disk is full: %s; delete old backups, or free some space: %w", r.Name, summary, cairn.ErrNoSpace)
	case strings.Contains(summary, "unable to start the sftp session"):
		return fmt.Errorf("repository %s: restic on node %s: %s; check that ssh works there without a prompt: %w", r.Name, r.Node, summary, cairn.ErrPrecondition)
	case strings.HasPrefix(r.Location, "rest:") && strings.Contains(summary, "401 Unauthorized"):
		return fmt.Errorf("repository %s: %s rejects the login; add the repository with a user and a password of that server: %w", r.Name, r.Location, cairn.ErrPrecondition)
	case removalDeniedPattern.Match(exit.Stderr):
		return fmt.Errorf("repository %s: its server rejects deletions; let node %s delete files there, or mark the repository as append-only: %w", r.Name, r.Node, cairn.ErrPrecondition)
	case code == exitIncomplete:
		return r.unreadableFilesError(summary)
	}
	return &resticError{
		error:    fmt.Errorf("repository %s: restic on node %s: %s: %w", r.Name, r.Node, summary, cairn.ErrPrecondition),
		isDamage: damagePattern.Match(exit.Stderr), hasIOError: ioErrorPattern.Match(exit.Stderr),
	}
}

var noSpacePattern = regexp.MustCompile(`(?i)no space left on device|quota exceeded`)

// damagePattern matches what restic prints if a file of the repository is lost or corrupt.
var damagePattern = regexp.MustCompile(`(Load|ReadFull|StreamPack)\b.*(no such file|does not exist|too short|unexpected EOF)|` +
	`not found in (repository|index)|blob \S+ not found|Unknown blob|ciphertext verification failed|invalid data returned`)

// ioErrorPattern matches a read that the storage has failed, in a directory or over SFTP.
var ioErrorPattern = regexp.MustCompile(`Load\(<.*(input/output error|SSH_FX_FAILURE)`)

// resticError is a failure of restic whose cause is not in the configuration.
type resticError struct {
	error
	isDamage, hasIOError bool
}

func (e *resticError) Unwrap() error { return e.error }

func suggestsDamage(err error) bool {
	failure, ok := errors.AsType[*resticError](err)
	return ok && failure.isDamage
}

// warrantsVerification also accepts an I/O error, which proves no damage: an outage can cause it too.
func warrantsVerification(err error) bool {
	failure, ok := errors.AsType[*resticError](err)
	return ok && (failure.isDamage || failure.hasIOError)
}

// hasLocalKeyFiles reports whether the location is a local directory that still has a repository's
// key files.
func (r *Repository) hasLocalKeyFiles() bool {
	if !filepath.IsAbs(r.Location) {
		return false
	}
	// Ignore the error, because the result only selects an error message.
	keys, _ := os.ReadDir(filepath.Join(r.Location, "keys"))
	return len(keys) > 0
}

// checkListingStderr returns the problems that "restic snapshots" reported on stderr. The command
// exits with 0 even if it could not read some or all of the backups.
func (r *Repository) checkListingStderr(stderr []byte) (warnings []string, err error) {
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

// unreadableFilesError returns the error for a backup in which restic could not read every file.
func (r *Repository) unreadableFilesError(detail string) error {
	return fmt.Errorf("backup to repository %s: a file of the share or volume cannot be read, so there is no backup: %s: %w", r.Name, detail, cairn.ErrCorrupt)
}

// summarizeResticStderr returns the most informative line of restic's stderr: the fatal error, or
// else the first error.
func summarizeResticStderr(stderr []byte) string {
	var first, ssh string
	for line := range bytes.Lines(stderr) {
		text := strings.TrimSpace(string(line))
		var message struct {
			Kind    string `json:"message_type"`
			Message string `json:"message"` // set if Kind is "exit_error"
			Item    string `json:"item"`    // set if Kind is "error"
			Error   struct {
				Message string `json:"message"`
			} `json:"error"`
		}
		if json.Unmarshal(line, &message) == nil {
			text = strings.Trim(message.Message+message.Item+": "+message.Error.Message, ": ")
			text, _, _ = strings.Cut(text, "\n") // A stack trace can follow.
		}
		fatal, ok := strings.CutPrefix(text, "Fatal: ")
		if isErrorCount := first != "" && strings.HasPrefix(fatal, "There were "); ok && !isErrorCount {
			return strings.TrimSpace(fatal) + ssh
		}
		if cause, ok := strings.CutPrefix(text, "subprocess ssh: "); ok { // Restic itself sees only an EOF.
			ssh = " (" + cause + ")"
		}
		if first == "" {
			first = text
		}
	}
	return first
}
