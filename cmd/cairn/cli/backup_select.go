package cli

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/namelist"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/schedule"
)

// findBackups returns the backups that match the selector, oldest first. It fails if there is none.
func (r *runner) findBackups(ctx context.Context, repository, selector string) ([]*pb.Backup, error) {
	found, err := r.listBackups(ctx, repository, selector)
	if err != nil || len(found) > 0 {
		return found, err
	}
	advice := r.describeBackupsElsewhere(ctx, repository, selector)
	if advice == "" {
		advice = "; see: " + r.suggestCommand("cairn backup list %s", repository)
	}
	return nil, &messageError{"backup " + selector + ": no such backup in " + repository + advice, cairn.ErrNotFound}
}

// findBackupToRead returns the newest backup that matches the selector.
func (r *runner) findBackupToRead(ctx context.Context, repository, selector string) (*pb.Backup, error) {
	found, err := r.findBackups(ctx, repository, selector)
	if err != nil {
		return nil, err
	}
	newest, err := chooseNewestBackup(found, selector)
	if err != nil {
		return nil, err
	}
	if last := found[len(found)-1]; last != newest {
		r.notef("warning: backup %s is dated in the future, and is left out; to use it, name it", describeBackupChoice(last))
	}
	if len(found) > 1 {
		r.notef("using backup %s", describeBackupChoice(newest))
	}
	if newest.GetDamaged() {
		r.notef("warning: backup %s is damaged; for the others, see: %s", backupName(newest), r.suggestCommand("cairn backup list %s", repository))
	}
	if newest.GetOmitted() != "" {
		r.notef("warning: backup %s is incomplete; for the others, see: %s", backupName(newest), r.suggestCommand("cairn backup list %s", repository))
	}
	return newest, nil
}

// chooseNewestBackup prefers a backup that is not dated in the future. It does not choose between
// shares of the same name: the newest may be an empty one that has replaced the lost one.
func chooseNewestBackup(found []*pb.Backup, selector string) (*pb.Backup, error) {
	var choices []string
	isSeen := make(map[string]bool)
	for _, b := range slices.Backward(found) {
		if !isSeen[b.GetShareId()] {
			isSeen[b.GetShareId()] = true
			choices = append(choices, describeBackupChoice(b))
		}
	}
	if len(choices) > 1 {
		return nil, usagef("backup %s: %d different shares or volumes have had that name; name the backup, such as the newest of each: %s",
			selector, len(choices), namelist.JoinUpTo(choices, 4))
	}
	if current := slices.DeleteFunc(slices.Clone(found), isFutureBackup); len(current) > 0 {
		found = current
	}
	return found[len(found)-1], nil
}

func isFutureBackup(b *pb.Backup) bool {
	at, err := time.Parse(time.RFC3339, b.GetCreatedAt())
	return err == nil && schedule.IsFuture(at.UnixNano(), time.Now())
}

func describeBackupChoice(b *pb.Backup) string {
	if b.GetBytes() == 0 {
		return fmt.Sprintf("%s (%s)", backupName(b), b.GetCreatedAt())
	}
	return fmt.Sprintf("%s (%s, %s of files)", backupName(b), b.GetCreatedAt(), cairn.FormatSize(b.GetBytes()))
}

// describeBackupsElsewhere returns a clause that names the other projects with matching backups, or "".
// These projects need not exist in the cluster.
func (r *runner) describeBackupsElsewhere(ctx context.Context, repository, selector string) string {
	if r.config.Project == "*" {
		return ""
	}
	// The clause is only advice, and a user of one project may not list all.
	resp, _ := r.ListBackups(ctx, &pb.ListBackupsRequest{Repository: repository, Project: "*"})
	projects := mapToStrings(selectBackups(resp.GetBackups(), selector), (*pb.Backup).GetProject)
	if len(projects) == 0 {
		return ""
	}
	slices.Sort(projects)
	return fmt.Sprintf("; other projects have some (%s): use --project %s", namelist.Join(slices.Compact(projects)), shellQuote(projects[0]))
}

// describeNoBackups returns the note for a list of backups, if that is empty.
func (r *runner) describeNoBackups(ctx context.Context, found []*pb.Backup, note, repository, selector string) string {
	if len(found) > 0 {
		return ""
	}
	if elsewhere := r.describeBackupsElsewhere(ctx, repository, selector); elsewhere != "" {
		return note + " in this project" + elsewhere
	}
	return r.appendProjectName(note)
}
