package systemtest

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// backupFileName is the name of the file that every backed-up share contains.
const backupFileName = "letter"

// exerciseBackups backs up a share, deletes it, and restores the backup as a new share.
func (l *workloadScenario) exerciseBackups(ctx context.Context) error {
	name, restored := l.uniqueName("saved"), l.uniqueName("restored")
	created, err := l.createShareWithLocalAccess(ctx, name)
	if err != nil {
		return err
	}
	if err := l.putFiles(ctx, created, backupFileName); err != nil {
		return err
	}
	if err := l.runCommands(ctx, "backup create "+name+" --to "+local.Repository); err != nil {
		return err
	}
	if err := l.deleteShare(ctx, name); err != nil {
		return err
	}
	if err := l.runCommands(ctx, "backup restore "+local.Repository+" "+name+" --as "+restored); err != nil {
		return err
	}
	l.exists[restored] = true
	if err := l.verifyRestoredShare(ctx, restored); err != nil {
		return err
	}
	if err := l.runCommands(ctx, "backup delete "+local.Repository+" "+name+" --yes"); err != nil {
		return err
	}
	return l.deleteShare(ctx, restored)
}

// verifyRestoredShare checks that a share restored from a backup contains the original file.
func (l *workloadScenario) verifyRestoredShare(ctx context.Context, name string) error {
	if err := l.runCommands(ctx, "access allow "+name+" ip 127.0.0.0/8 rw"); err != nil {
		return err
	}
	var share cairnv1.Share
	if err := l.runCommand(ctx, &share, "share", "show", name); err != nil {
		return err
	}
	w, err := l.newRawDAVClient(share.GetLocations()[0].GetUrl())
	if err != nil {
		return err
	}
	defer w.http.CloseIdleConnections()
	got, err := w.getFile(ctx, backupFileName)
	if err == nil && string(got) != uploadContent(backupFileName) {
		err = fmt.Errorf("restored share %s: %s has %d bytes that differ from the original", name, backupFileName, len(got))
	}
	return err
}

// awaitBackupTasks waits for backup and restore tasks that continue after their CLI command or
// server was killed.
func (l *workloadScenario) awaitBackupTasks() {
	l.t.Helper()
	l.waitUntil(convergenceTimeout, "the end of backups and restores", func(ctx context.Context) (bool, error) {
		api, err := l.API(l.Servers()[0])
		if err != nil {
			return false, err
		}
		list, err := api.Tasks().ListTasks(ctx, &cairnv1.ListTasksRequest{Running: true})
		return err == nil && !slices.ContainsFunc(list.GetTasks(), func(t *cairnv1.Task) bool { return t.GetRepository() != "" }), err
	})
}

// checkBackupsRestorable checks that every restored share is complete and that every listed backup
// can be restored.
func (l *workloadScenario) checkBackupsRestorable(shares map[string]bool) {
	l.t.Helper()
	if len(l.Servers()) > 1 {
		return // Only the single-server cluster has a backup repository.
	}
	ctx := l.t.Context()
	for name := range shares {
		if strings.HasPrefix(name, "restored-") {
			l.cluster.mustSucceed(l.verifyRestoredShare(ctx, name))
		}
	}
	list, err := l.Run(ctx, "backup", "list", local.Repository, "-o", "name")
	l.cluster.mustSucceed(err)
	for _, backup := range strings.Fields(string(list)) {
		l.cluster.mustSucceed(l.runCommands(ctx, "backup restore "+local.Repository+" "+backup+" --as checked"))
		l.cluster.mustSucceed(l.verifyRestoredShare(ctx, "checked"))
		l.cluster.mustSucceed(l.runCommands(ctx, "backup delete "+local.Repository+" "+backup+" --yes"))
		l.cluster.mustSucceed(l.deleteShare(ctx, "checked"))
	}
}
