// Package backup stores backups of shares and volumes outside the cluster, in restic repositories.
// A Repository wraps the restic command. It is independent of the cluster and of pools, and works
// on a directory or device that must not change meanwhile. A Store connects a node's repositories
// to its replicas.
package backup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Repository is a restic repository. Restic gets its secrets from a file or the environment, so they
// never appear in an argument, message or log.
type Repository struct {
	Name         string // name by which users refer to the repository
	Node         string // name of the local node, for messages
	Location     string // in restic's syntax: a directory, sftp:…, rest:… or s3:…
	PasswordFile string
	// Secrets are used if PasswordFile is empty.
	Secrets Secrets
	Cache   string // cache directory, used only by restic
	// AppendOnly is 0 if the cluster may delete backups. Otherwise only another machine does, and it
	// retains each backup for at least this time.
	AppendOnly time.Duration
	// currentPassword may be nil. It lets a long task continue after a change of the password.
	currentPassword *func() string
	progress        *progress
	shared          *sharedState
	reportWait      *func(string) // may be nil; a pointer keeps the type comparable
}

// Backup is a point-in-time copy of a share or volume.
type Backup struct {
	ID   string
	At   time.Time
	Host string // host name of the machine that created the backup
	// Of holds the fields needed to re-create the share: its ID, project, name, format, protocol,
	// type, size and SMB options.
	Of cairn.Share
	// Planned is true if a schedule created the backup. The schedule's retention policy also
	// deletes it.
	Planned bool
	// IsEmpty is true if the share or volume is known to have had no data.
	IsEmpty bool
	// Omitted describes the files that the backup lacks. It is empty if the backup is complete. A
	// backup that was just created may name more files than it does in a list.
	Omitted string
	// Task is the ID of the cluster task that created the backup, or "". After a crash, the task
	// searches for this ID to find its backup.
	Task cairn.TaskID
	// Files and Bytes are the size of the backup, and Stored is the bytes that were new to the
	// repository. They are set only on a backup that was just created.
	Files, Bytes, Stored int64
	// Space estimates the bytes needed to restore the files with the restic version that saved
	// them. It is 0 for volumes, and for backups that lack the "space" tag.
	Space        int64
	rootMetadata string // encoded metadata of a file share's root directory; see encodeRootMetadata
	links        string // encoded non-UTF-8 link targets of a file share; see encodeSymlinkTargets
	attributes   string // digest of a file share's extended attributes; see attributeDigest
	unreadable   string // path of a file that the backup lacks, and that the next one tries first
	hasPieces    bool   // see piecesTag
	startedAt    int64  // when restic started, in Unix nanoseconds, or 0; At is that of the snapshot
}

func (b Backup) isBefore(at int64) bool { return cmp.Or(b.startedAt, b.At.UnixNano()) < at }

func compareAge(a, b Backup) int {
	return cmp.Or(a.At.Compare(b.At), cmp.Compare(a.startedAt, b.startedAt), cmp.Compare(a.ID, b.ID))
}

// ShareName returns the name by which commands refer to the share or volume.
func (b Backup) ShareName() string {
	if b.Of.IsVolume() {
		return b.Of.Ref().String()
	}
	return b.Of.Name
}

// cleanupTimeout limits the removal of an incomplete backup.
const cleanupTimeout = 10 * time.Minute

// shortIDLength is the length of the abbreviated IDs that restic prints.
const shortIDLength = 8

func shortID(id string) string { return id[:min(len(id), shortIDLength)] }

// abbreviate shortens the IDs of all of a repository's snapshots. Restic rejects a prefix that two
// of them have, so those get twice the length.
func abbreviate(ids []string) {
	counts := make(map[string]int)
	for _, id := range ids {
		counts[shortID(id)]++
	}
	for i, id := range ids {
		ids[i] = id[:min(len(id), min(counts[shortID(id)], 2)*shortIDLength)]
	}
}

// List returns the backups that Cairn created, oldest first.
func (r *Repository) List(ctx context.Context) ([]Backup, error) {
	all, _, err := r.listByTag(ctx, ownerTag)
	return all, err
}

// ListWithWarnings is like List, but also returns a warning if some backups cannot be read. That is
// not an error, because one damaged backup must not block the restore of the others.
func (r *Repository) ListWithWarnings(ctx context.Context) (all []Backup, warnings []string, err error) {
	return r.listByTag(ctx, ownerTag)
}

// snapshot is an entry in restic's list of backups.
type snapshot struct {
	ID       string    `json:"id"`
	Time     time.Time `json:"time"`
	Hostname string    `json:"hostname"`
	Tags     []string  `json:"tags"`
}

// listSnapshots returns the snapshots that have one of the tags, and warnings about unreadable ones.
func (r *Repository) listSnapshots(ctx context.Context, tags ...string) (all []snapshot, warnings []string, err error) {
	var stderr bytes.Buffer
	// The IDs depend on all snapshots, which restic reads in any case.
	output, err := r.runRestic(ctx, resticCmd{args: []string{"snapshots", "--no-lock"}, stderr: &stderr})
	if err != nil {
		return nil, nil, err
	}
	if warnings, err = r.checkListingStderr(stderr.Bytes()); err != nil {
		return nil, nil, err
	}
	if err := json.Unmarshal(output, &all); err != nil {
		return nil, nil, fmt.Errorf("repository %s: list of backups: %w", r.Name, err)
	}
	ids := make([]string, len(all))
	for i, s := range all {
		ids[i] = s.ID
	}
	abbreviate(ids)
	for i := range all {
		all[i].ID = ids[i]
	}
	return slices.DeleteFunc(all, func(s snapshot) bool {
		return !slices.ContainsFunc(s.Tags, func(tag string) bool { return slices.Contains(tags, tag) })
	}), warnings, nil
}

func (r *Repository) listByTag(ctx context.Context, tag string) (all []Backup, warnings []string, err error) {
	snapshots, warnings, err := r.listSnapshots(ctx, tag)
	if err != nil {
		return nil, nil, err
	}
	for _, s := range snapshots {
		b := Backup{ID: s.ID, At: s.Time, Host: s.Hostname}
		if err := b.decodeTags(s.Tags); err != nil {
			return nil, nil, fmt.Errorf("repository %s: backup %s: %w", r.Name, b.ID, err)
		}
		all = append(all, b)
	}
	slices.SortFunc(all, compareAge)
	markFailedRuns(all)
	return all, warnings, nil
}

// findBackup returns the backup with the given ID.
func (r *Repository) findBackup(ctx context.Context, id string) (Backup, error) {
	all, warnings, err := r.ListWithWarnings(ctx)
	if err != nil {
		return Backup{}, err
	}
	return r.findBackupInList(all, warnings, id)
}

func (r *Repository) findBackupInList(all []Backup, warnings []string, id string) (Backup, error) {
	switch i := slices.IndexFunc(all, func(b Backup) bool { return b.ID == id }); {
	case i >= 0:
		return all[i], nil
	case slices.ContainsFunc(all, func(b Backup) bool { return shortID(b.ID) == id }):
		return Backup{}, fmt.Errorf("repository %s: backup %s: several IDs start with that; use the longer one from the list of backups: %w", r.Name, id, cairn.ErrNotFound)
	case len(warnings) > 0:
		return Backup{}, fmt.Errorf("backup %s: %s: %w", id, warnings[0], cairn.ErrCorrupt)
	}
	return Backup{}, fmt.Errorf("repository %s: backup %s: %w", r.Name, id, cairn.ErrNotFound)
}

// resticCmd describes one invocation of restic.
type resticCmd struct {
	dir    string // working directory; "" inherits the server's
	mount  string // instead of dir: a detached file system that this process serves
	args   []string
	env    []string
	stdin  io.Reader
	stdout io.Writer // if nil, runRestic returns the output
	stderr io.Writer // optional; receives a copy of stderr

	hasNoCache bool
	// omitted is nil, or receives the files that a backup skips instead of failing.
	omitted *omissions
}

func (r *Repository) runRestic(ctx context.Context, cmd resticCmd) ([]byte, error) {
	secrets := r.Secrets
	if r.currentPassword != nil {
		secrets.Password = cmp.Or((*r.currentPassword)(), secrets.Password)
	}
	args, env := []string{"--cache-dir", r.Cache, "--json", "--quiet"}, append(secrets.environment(), cmd.env...)
	if secrets.RESTUser != "" && strings.HasPrefix(r.Location, "rest:") {
		env = append(env, "RESTIC_REPOSITORY="+r.locationWithLogin())
	} else {
		args = append([]string{"--repo", r.Location}, args...)
	}
	if cmd.hasNoCache || !r.hasCacheSpace() {
		args = append(args, "--no-cache")
	}
	if r.PasswordFile != "" {
		if _, err := os.Stat(r.PasswordFile); err != nil {
			return nil, fmt.Errorf("repository %s: its password on node %s: %w: %w", r.Name, r.Node, err, cairn.ErrPrecondition)
		}
		args = append(args, "--password-file", r.PasswordFile)
	}
	restic := tool.Cmd{Name: "restic", Dir: cmd.dir, Args: append(args, cmd.args...), Env: env, Stderr: cmd.stderr}
	if cmd.mount != "" {
		// A chdir before the exec could deadlock: this process cannot collect garbage during a fork.
		// Restic needs PWD, because getcwd fails in a detached file system.
		restic.Name, restic.Args = "env", append([]string{"--chdir", cmd.mount, "PWD=/proc/self/cwd", restic.Name}, restic.Args...)
	}
	result, err := tool.NewMachine().Stream(ctx, restic, cmd.stdin, cmd.stdout)
	return result.Stdout, r.translateResticError(err)
}

// readOutput passes restic's output to read, and returns nil only if both have succeeded. It takes no
// lock, because a slow reader could then delay a prune for as long as it likes.
func (r *Repository) readOutput(ctx context.Context, read func(io.Reader) error, args ...string) error {
	ctx, kill := context.WithCancel(ctx)
	from, to := io.Pipe()
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		_, err := r.runRestic(ctx, resticCmd{args: append(args, "--no-lock"), stdout: to})
		to.CloseWithError(err)
	}()
	err := read(from)
	if err == nil {
		_, err = io.Copy(io.Discard, from) // This returns restic's error.
	}
	kill()
	from.Close()
	<-exited
	return err
}

// summary is the last message of "restic backup".
type summary struct {
	Kind   string `json:"message_type"`
	ID     string `json:"snapshot_id"`
	Files  int64  `json:"total_files_processed"`
	Bytes  int64  `json:"total_bytes_processed"`
	Stored int64  `json:"data_added"`
}

// readSummary passes "restic backup" to run, and fails unless restic reports the new backup.
func (r *Repository) readSummary(cmd resticCmd, run func(resticCmd) error) (result summary, err error) {
	cmd.stdout = &tool.Lines{Each: func(line string) {
		if message := result; json.Unmarshal([]byte(line), &message) == nil && message.Kind == "summary" {
			result = message
		}
		r.progress.parseStatusLine(line)
	}}
	if err = run(cmd); err == nil && result.ID == "" {
		err = fmt.Errorf("repository %s: restic did not report the ID of the backup: %w", r.Name, cairn.ErrUnknownOutcome)
	}
	return result, err
}

// runBackup runs "restic backup" and returns the new backup. Restic skips unreadable files and
// commits the rest at the end. runBackup therefore kills restic at the first unreadable file.
// Deleting the incomplete backup afterwards would not be enough: if this node crashed in between,
// the backup would remain and look complete. With cmd.omitted, b must be marked as incomplete.
func (r *Repository) runBackup(ctx context.Context, b Backup, cmd resticCmd) (Backup, error) {
	running, kill := context.WithCancelCause(ctx)
	defer kill(nil)
	var hasSkipped atomic.Bool
	cmd.stderr = &tool.Lines{Each: func(line string) {
		switch path, isSkipped := parseSkippedPath(line, cmd.dir); {
		case !isSkipped:
		case cmd.omitted == nil:
			hasSkipped.Store(true)
			kill(&skippedError{r.unreadableFilesError(describeOmission(path, nil)), path})
		case len(path) <= maxPathLength: // The walk has found the longer ones.
			cmd.omitted.add(path, nil)
		}
	}}
	b.At, b.startedAt = b.At.UTC().Truncate(time.Second), time.Now().UnixNano()
	run := "run=" + rand.Text()
	// Each snapshot of btrfs or ZFS has its own device number, with which restic would store all
	// directories again. Restic before 0.17 ignores the variable.
	cmd.env = []string{"RESTIC_FEATURES=device-id-for-hardlinks"}
	cmd.args = append([]string{"backup", r.progress.quietFlag(), "--time", b.At.Format(time.DateTime), "--tag", b.encodeTags() + "," + run}, cmd.args...)
	summary, err := r.readSummary(cmd, func(cmd resticCmd) error { return r.runShared(running, cmd) })
	if cmd.omitted != nil && summary.ID != "" && errors.Is(err, cairn.ErrCorrupt) {
		err = nil
	}
	if why := context.Cause(running); err != nil && why != nil && ctx.Err() == nil {
		err = why
	}
	if errors.Is(err, cairn.ErrCorrupt) || err != nil && (summary.ID != "" || hasSkipped.Load()) {
		err = errors.Join(err, r.deleteIncompleteBackup(ctx, run))
	} else if err != nil && running.Err() != nil {
		err = errors.Join(err, r.unlockAfterKill(ctx))
	}
	if err != nil {
		return Backup{}, err
	}
	b.ID, b.Files, b.Bytes, b.Stored = shortID(summary.ID), summary.Files, summary.Bytes, summary.Stored
	b.Host, err = os.Hostname()
	return b, err
}

// deleteIncompleteBackup deletes the backup of a failed run, in case restic committed it before it
// could be killed.
func (r *Repository) deleteIncompleteBackup(ctx context.Context, run string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	left, _, err := r.listByTag(ctx, run)
	if err != nil {
		return err
	}
	if len(left) == 0 || r.isAppendOnly() {
		return r.unlockAfterKill(ctx)
	}
	return r.forget(ctx, []string{left[0].ID})
}
