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
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Repository is a restic repository. Restic gets its secrets from a file or the environment, so they
// never appear in an argument, message or log.
type Repository struct {
	Name         string // name by which users refer to the repository
	Node         string // name of the local node, for messages
	Location     string // in restic's syntax: a directory, sftp:… or s3:…
	PasswordFile string
	// Secrets are used if PasswordFile is empty.
	Secrets  Secrets
	Cache    string // cache directory, used only by restic
	progress *progress
}

// Backup is a point-in-time copy of a share or volume.
type Backup struct {
	ID   string
	At   time.Time
	Host string // host name of the machine that created the backup
	// Of holds the fields needed to re-create the share: its ID, project, name, format, protocol,
	// type and size.
	Of cairn.Share
	// Planned is true if a schedule created the backup. The schedule's retention policy also
	// deletes it.
	Planned bool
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
	hasPieces    bool   // see piecesTag
}

// cleanupTimeout limits the removal of an incomplete backup.
const cleanupTimeout = 10 * time.Minute

// unlockTimeout limits the removal of a lock after a cancellation, because that delays the server's
// exit.
const unlockTimeout = 30 * time.Second

// shortIDLength is the length of the abbreviated IDs that restic prints.
const shortIDLength = 8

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

func (r *Repository) listByTag(ctx context.Context, tag string) (all []Backup, warnings []string, err error) {
	var stderr bytes.Buffer
	output, err := r.runRestic(ctx, resticCmd{args: []string{"snapshots", "--no-lock", "--tag", tag}, stderr: &stderr})
	if err != nil {
		return nil, nil, err
	}
	if warnings, err = r.checkListingStderr(stderr.Bytes()); err != nil {
		return nil, nil, err
	}
	var snapshots []struct {
		ID       string    `json:"id"`
		Time     time.Time `json:"time"`
		Hostname string    `json:"hostname"`
		Tags     []string  `json:"tags"`
	}
	if err := json.Unmarshal(output, &snapshots); err != nil {
		return nil, nil, fmt.Errorf("repository %s: list of backups: %w", r.Name, err)
	}
	for _, s := range snapshots {
		b := Backup{ID: s.ID[:min(len(s.ID), shortIDLength)], At: s.Time, Host: s.Hostname}
		if err := b.decodeTags(s.Tags); err != nil {
			return nil, nil, fmt.Errorf("repository %s: backup %s: %w", r.Name, b.ID, err)
		}
		all = append(all, b)
	}
	slices.SortFunc(all, func(a, b Backup) int { return cmp.Or(a.At.Compare(b.At), cmp.Compare(a.ID, b.ID)) })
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
	case len(warnings) > 0:
		return Backup{}, fmt.Errorf("backup %s: %s: %w", id, warnings[0], cairn.ErrCorrupt)
	}
	return Backup{}, fmt.Errorf("repository %s: backup %s: %w", r.Name, id, cairn.ErrNotFound)
}

// Delete removes backups, and prunes the data that no other backup needs.
func (r *Repository) Delete(ctx context.Context, ids ...string) error {
	all, warnings, err := r.ListWithWarnings(ctx)
	if err != nil {
		return err
	}
	// Check that each backup exists, because restic would silently ignore unknown IDs.
	for _, id := range ids {
		if _, err := r.findBackupInList(all, warnings, id); err != nil {
			return err
		}
	}
	return r.forgetAndPrune(ctx, ids...)
}

// forgetAndPrune deletes backups and frees their data. It needs the repository's exclusive lock. It
// avoids "forget --prune": if restic 0.18 cannot remove a backup, it exits with 0 and prunes that
// backup's data, although the backup stays listed.
func (r *Repository) forgetAndPrune(ctx context.Context, ids ...string) error {
	if err := r.removeStaleLocks(ctx); err != nil {
		return err
	}
	var stderr bytes.Buffer
	_, err := r.runRestic(ctx, resticCmd{args: append([]string{"forget"}, ids...), stderr: &stderr})
	// Continue after ErrCorrupt: restic 0.19 reports a failed removal with the exit code of an
	// incomplete backup. The listing below detects that failure.
	if err != nil && !errors.Is(err, cairn.ErrCorrupt) {
		return err
	}
	left, err := r.List(ctx)
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(left, func(b Backup) bool { return slices.Contains(ids, b.ID) }); i >= 0 {
		return fmt.Errorf("repository %s: backup %s was not deleted: %s; check that node %s may delete files there: %w",
			r.Name, left[i].ID, summarizeResticStderr(stderr.Bytes()), r.Node, cairn.ErrPrecondition)
	}
	// Restic repacks files before it removes any, which fails in a full repository. So first remove
	// the files that are completely unused.
	if _, err := r.runRestic(ctx, resticCmd{args: []string{"prune", "--max-repack-size", "0"}}); err != nil {
		return fmt.Errorf("the backup is deleted, but its space is freed only by the next deletion: %w", err)
	}
	if _, err := r.runRestic(ctx, resticCmd{args: []string{"prune"}}); err != nil {
		return fmt.Errorf("the backup is deleted, but a part of its space is freed only by the next deletion: %w", err)
	}
	return nil
}

// removeStaleLocks removes the locks of killed restic processes. A lock is stale immediately if the
// process ran on this machine, and otherwise after half an hour. Restic respects stale locks until
// they are explicitly removed.
func (r *Repository) removeStaleLocks(ctx context.Context) error {
	_, err := r.runRestic(ctx, resticCmd{args: []string{"unlock"}})
	return err
}

// unlockAfterKill removes the lock of a restic process that was killed because ctx ended.
func (r *Repository) unlockAfterKill(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), unlockTimeout)
	defer cancel()
	return r.removeStaleLocks(ctx)
}

// resticCmd describes one invocation of restic.
type resticCmd struct {
	dir    string // working directory; "" inherits the server's
	mount  string // instead of dir: a detached file system that this process serves
	args   []string
	stdin  io.Reader
	stdout io.Writer // if nil, runRestic returns the output
	stderr io.Writer // optional; receives a copy of stderr
}

func (r *Repository) runRestic(ctx context.Context, cmd resticCmd) ([]byte, error) {
	args := []string{"--repo", r.Location, "--cache-dir", r.Cache, "--json", "--quiet"}
	if r.PasswordFile != "" {
		if _, err := os.Stat(r.PasswordFile); err != nil {
			return nil, fmt.Errorf("repository %s: its password on node %s: %w: %w", r.Name, r.Node, err, cairn.ErrPrecondition)
		}
		args = append(args, "--password-file", r.PasswordFile)
	}
	restic := tool.Cmd{Name: "restic", Dir: cmd.dir, Args: append(args, cmd.args...), Env: r.Secrets.environment(), Stderr: cmd.stderr}
	if cmd.mount != "" {
		// A chdir before the exec could deadlock: this process cannot collect garbage during a fork.
		// Restic needs PWD, because getcwd fails in a detached file system.
		restic.Name, restic.Args = "env", append([]string{"--chdir", cmd.mount, "PWD=/proc/self/cwd", restic.Name}, restic.Args...)
	}
	result, err := tool.NewMachine().Stream(ctx, restic, cmd.stdin, cmd.stdout)
	return result.Stdout, r.translateResticError(err)
}

// runBackup runs "restic backup" and returns the new backup. Restic skips unreadable files and
// commits the rest at the end. runBackup therefore kills restic at the first unreadable file.
// Deleting the incomplete backup afterwards would not be enough: if this node crashed in between,
// the backup would remain and look complete.
func (r *Repository) runBackup(ctx context.Context, b Backup, cmd resticCmd) (Backup, error) {
	var summary struct {
		Kind   string `json:"message_type"`
		ID     string `json:"snapshot_id"`
		Files  int64  `json:"total_files_processed"`
		Bytes  int64  `json:"total_bytes_processed"`
		Stored int64  `json:"data_added"`
	}
	cmd.stdout = &tool.Lines{Each: func(line string) {
		if message := summary; json.Unmarshal([]byte(line), &message) == nil && message.Kind == "summary" {
			summary = message
		}
		r.progress.parseStatusLine(line)
	}}
	running, kill := context.WithCancelCause(ctx)
	defer kill(nil)
	cmd.stderr = &tool.Lines{Each: func(line string) {
		if isSkippedFileError(line) {
			kill(r.unreadableFilesError(summarizeResticStderr([]byte(line))))
		}
	}}
	if err := r.removeStaleLocks(ctx); err != nil {
		return Backup{}, err
	}
	b.At = b.At.UTC().Truncate(time.Second)
	run := "run=" + rand.Text()
	cmd.args = append([]string{"backup", r.progress.quietFlag(), "--time", b.At.Format(time.DateTime), "--tag", b.encodeTags() + "," + run}, cmd.args...)
	_, err := r.runRestic(running, cmd)
	if err == nil && summary.ID == "" {
		err = fmt.Errorf("repository %s: restic did not report the ID of the backup: %w", r.Name, cairn.ErrUnknownOutcome)
	}
	if why := context.Cause(running); err != nil && why != nil && ctx.Err() == nil {
		err = why
	}
	if errors.Is(err, cairn.ErrCorrupt) || err != nil && summary.ID != "" {
		err = errors.Join(err, r.deleteIncompleteBackup(ctx, run))
	} else if err != nil && running.Err() != nil {
		err = errors.Join(err, r.unlockAfterKill(ctx))
	}
	if err != nil {
		return Backup{}, err
	}
	b.ID, b.Files, b.Bytes, b.Stored = summary.ID[:min(len(summary.ID), shortIDLength)], summary.Files, summary.Bytes, summary.Stored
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
	if len(left) == 0 {
		return r.removeStaleLocks(ctx)
	}
	return r.forgetAndPrune(ctx, left[0].ID)
}
