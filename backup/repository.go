// Package backup keeps copies of shares and volumes outside the cluster, in repositories of restic. It knows that program's command line and
// answers. A Repository knows neither the cluster nor pools: it is given a directory or a disk that does not change meanwhile. A Store connects
// the repositories of a node to its replicas.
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

// Repository is a place for backups. Restic reads the password by itself: it is in no argument, message or log of ours.
type Repository struct {
	Name         string // as users call it
	Node         string // the one that this process is, for messages
	Location     string // as restic takes it: a directory, sftp:… or s3:…
	PasswordFile string
	Cache        string // a directory for restic alone
	progress     *progress
}

// Backup is a share or volume as it was at one moment.
type Backup struct {
	ID   string
	At   time.Time
	Host string // the machine that made it
	// Of has what a new share needs to be like that one: its ID, project, name, format, protocol, type and size.
	Of cairn.Share
	// Planned: it was made by a schedule, which also deletes it.
	Planned bool
	// Task is the task that created it, or "". After a crash the task finds its backup by it.
	Task cairn.TaskID
	// Files, Bytes and Stored are of one that has just been made: how much it has, and how much of that was new to the repository.
	Files, Bytes, Stored int64
	// Space estimates the bytes that the files need when the restic that saved them restores them.
	// It is 0 for volumes and for backups of earlier versions.
	Space int64
	top   string // of a file share: what restic does not keep of its top directory
	links string // of a file share: see encodeLinks
}

// clearTimeout bounds the removal of a backup that is not whole.
const clearTimeout = 10 * time.Minute

// unlockTimeout bounds the removal of a lock after a cancellation, which delays the server's exit.
const unlockTimeout = 30 * time.Second

// shortID is as much of an identifier as restic itself shows.
const shortID = 8

// List returns the backups that Cairn has made, the oldest first.
func (r *Repository) List(ctx context.Context) ([]Backup, error) {
	all, _, err := r.list(ctx, mark)
	return all, err
}

// ListChecked is List with a warning if some backups cannot be read. That is not an error, because
// one damaged backup must not block the restore of the others.
func (r *Repository) ListChecked(ctx context.Context) (all []Backup, warnings []string, err error) {
	return r.list(ctx, mark)
}

func (r *Repository) list(ctx context.Context, tag string) (all []Backup, warnings []string, err error) {
	var stderr bytes.Buffer
	said, err := r.run(ctx, restic{args: []string{"snapshots", "--no-lock", "--tag", tag}, stderr: &stderr})
	if err != nil {
		return nil, nil, err
	}
	if warnings, err = r.explainListing(stderr.Bytes()); err != nil {
		return nil, nil, err
	}
	var snapshots []struct {
		ID       string    `json:"id"`
		Time     time.Time `json:"time"`
		Hostname string    `json:"hostname"`
		Tags     []string  `json:"tags"`
	}
	if err := json.Unmarshal(said, &snapshots); err != nil {
		return nil, nil, fmt.Errorf("repository %s: list of backups: %w", r.Name, err)
	}
	for _, s := range snapshots {
		b := Backup{ID: s.ID[:min(len(s.ID), shortID)], At: s.Time, Host: s.Hostname}
		if err := b.read(s.Tags); err != nil {
			return nil, nil, fmt.Errorf("repository %s: backup %s: %w", r.Name, b.ID, err)
		}
		all = append(all, b)
	}
	slices.SortFunc(all, func(a, b Backup) int { return cmp.Or(a.At.Compare(b.At), cmp.Compare(a.ID, b.ID)) })
	return all, warnings, nil
}

// find returns one backup.
func (r *Repository) find(ctx context.Context, id string) (Backup, error) {
	all, warnings, err := r.ListChecked(ctx)
	if err != nil {
		return Backup{}, err
	}
	return r.among(all, warnings, id)
}

func (r *Repository) among(all []Backup, warnings []string, id string) (Backup, error) {
	switch i := slices.IndexFunc(all, func(b Backup) bool { return b.ID == id }); {
	case i >= 0:
		return all[i], nil
	case len(warnings) > 0:
		return Backup{}, fmt.Errorf("backup %s: %s: %w", id, warnings[0], cairn.ErrCorrupt)
	}
	return Backup{}, fmt.Errorf("repository %s: backup %s: %w", r.Name, id, cairn.ErrNotFound)
}

// Delete removes backups, and what no other one needs of them.
func (r *Repository) Delete(ctx context.Context, ids ...string) error {
	all, warnings, err := r.ListChecked(ctx)
	if err != nil {
		return err
	}
	for _, id := range ids { // restic ignores what it does not find
		if _, err := r.among(all, warnings, id); err != nil {
			return err
		}
	}
	return r.forget(ctx, ids...)
}

// forget needs the repository for itself. It does not use "forget --prune": if restic 0.18 cannot
// remove a backup, it exits with 0 and prunes the data of that backup, which stays in the list.
func (r *Repository) forget(ctx context.Context, ids ...string) error {
	if err := r.unlock(ctx); err != nil {
		return err
	}
	var stderr bytes.Buffer
	_, err := r.run(ctx, restic{args: append([]string{"forget"}, ids...), stderr: &stderr})
	if err != nil && !errors.Is(err, cairn.ErrCorrupt) { // restic 0.19 reuses the exit code of an incomplete backup
		return err
	}
	left, err := r.List(ctx)
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(left, func(b Backup) bool { return slices.Contains(ids, b.ID) }); i >= 0 {
		return fmt.Errorf("repository %s: backup %s was not deleted: %s; check that node %s may delete files there: %w",
			r.Name, left[i].ID, lastWords(stderr.Bytes()), r.Node, cairn.ErrPrecondition)
	}
	if _, err := r.run(ctx, restic{args: []string{"prune"}}); err != nil {
		return fmt.Errorf("the backup is deleted, but its space is freed only by the next deletion: %w", err)
	}
	return nil
}

// unlock removes the locks of a restic that was killed: at once if that ran on this machine, else after half an hour. Restic heeds them until somebody
// asks for that.
func (r *Repository) unlock(ctx context.Context) error {
	_, err := r.run(ctx, restic{args: []string{"unlock"}})
	return err
}

// unlockAfterKill removes the lock of a restic that was killed because ctx ended.
func (r *Repository) unlockAfterKill(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), unlockTimeout)
	defer cancel()
	return r.unlock(ctx)
}

// restic is one run of the program.
type restic struct {
	dir    string // that it runs in; "" is that of this process
	args   []string
	stdin  io.Reader
	stdout io.Writer // nil: it is returned
	stderr io.Writer // also gets it
}

func (r *Repository) run(ctx context.Context, one restic) ([]byte, error) {
	if _, err := os.Stat(r.PasswordFile); err != nil {
		return nil, fmt.Errorf("repository %s: its password on node %s: %w: %w", r.Name, r.Node, err, cairn.ErrPrecondition)
	}
	args := []string{"--repo", r.Location, "--password-file", r.PasswordFile, "--cache-dir", r.Cache, "--json", "--quiet"}
	result, err := tool.NewMachine().Stream(ctx, tool.Cmd{Name: "restic", Dir: one.dir, Args: append(args, one.args...), Stderr: one.stderr}, one.stdin, one.stdout)
	return result.Stdout, r.explain(err)
}

// save runs a backup and returns it. Restic leaves out what it cannot read, and saves the rest when it has come to the end. So it is killed at the first
// file that it cannot read: a backup that lacks something is not there for even a moment in which this node could fail.
func (r *Repository) save(ctx context.Context, b Backup, one restic) (Backup, error) {
	var done struct {
		Kind   string `json:"message_type"`
		ID     string `json:"snapshot_id"`
		Files  int64  `json:"total_files_processed"`
		Bytes  int64  `json:"total_bytes_processed"`
		Stored int64  `json:"data_added"`
	}
	one.stdout = &tool.Lines{Each: func(line string) {
		if heard := done; json.Unmarshal([]byte(line), &heard) == nil && heard.Kind == "summary" {
			done = heard
		}
		r.progress.parse(line)
	}}
	running, kill := context.WithCancelCause(ctx)
	defer kill(nil)
	one.stderr = &tool.Lines{Each: func(line string) {
		if leavesOut(line) {
			kill(r.incomplete(lastWords([]byte(line))))
		}
	}}
	if err := r.unlock(ctx); err != nil {
		return Backup{}, err
	}
	b.At = b.At.UTC().Truncate(time.Second)
	run := "run=" + rand.Text()
	one.args = append([]string{"backup", r.progress.flag(), "--time", b.At.Format(time.DateTime), "--tag", b.tags() + "," + run}, one.args...)
	_, err := r.run(running, one)
	if err == nil && done.ID == "" {
		err = fmt.Errorf("repository %s: restic does not say what it has saved: %w", r.Name, cairn.ErrUnknownOutcome)
	}
	if why := context.Cause(running); err != nil && why != nil && ctx.Err() == nil {
		err = why
	}
	if errors.Is(err, cairn.ErrCorrupt) || err != nil && done.ID != "" {
		err = errors.Join(err, r.clear(ctx, run))
	} else if err != nil && running.Err() != nil {
		err = errors.Join(err, r.unlockAfterKill(ctx))
	}
	if err != nil {
		return Backup{}, err
	}
	b.ID, b.Files, b.Bytes, b.Stored = done.ID[:min(len(done.ID), shortID)], done.Files, done.Bytes, done.Stored
	b.Host, err = os.Hostname()
	return b, err
}

// clear deletes what a run has saved that was at its end before it could be killed.
func (r *Repository) clear(ctx context.Context, run string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), clearTimeout)
	defer cancel()
	left, _, err := r.list(ctx, run)
	if err != nil {
		return err
	}
	if len(left) == 0 {
		return r.unlock(ctx)
	}
	return r.forget(ctx, left[0].ID)
}
