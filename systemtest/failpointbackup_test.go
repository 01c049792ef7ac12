package systemtest

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// savedFile is what every share has that is backed up.
const savedFile = "letter"

// useBackups backs a share up, deletes it, and makes another one of the backup.
func (l *life) useBackups(ctx context.Context) error {
	name, again := l.name("saved"), l.name("restored")
	made, err := l.make(ctx, name)
	if err != nil {
		return err
	}
	if err := l.fill(ctx, made, savedFile); err != nil {
		return err
	}
	if err := l.all(ctx, "backup create "+name+" --to "+local.Repository); err != nil {
		return err
	}
	if err := l.remove(ctx, name); err != nil {
		return err
	}
	if err := l.all(ctx, "backup restore "+local.Repository+" "+name+" --as "+again); err != nil {
		return err
	}
	l.there[again] = true
	if err := l.isWhole(ctx, again); err != nil {
		return err
	}
	if err := l.all(ctx, "backup delete "+local.Repository+" "+name+" --yes"); err != nil {
		return err
	}
	return l.remove(ctx, again)
}

// isWhole reads a share that was made of a backup.
func (l *life) isWhole(ctx context.Context, name string) error {
	if err := l.all(ctx, "access allow "+name+" ip 127.0.0.0/8 rw"); err != nil {
		return err
	}
	var share cairnv1.Share
	if err := l.do(ctx, &share, "share", "show", name); err != nil {
		return err
	}
	w, err := l.web(share.GetLocations()[0].GetUrl())
	if err != nil {
		return err
	}
	defer w.http.CloseIdleConnections()
	got, err := w.get(ctx, savedFile)
	if err == nil && string(got) != contentOf(savedFile) {
		err = fmt.Errorf("share %s was made of a backup: %s has %d bytes, which are not those that were put there", name, savedFile, len(got))
	}
	return err
}

// awaitCopies waits for the backups and restores that have outlived their command and their server.
func (l *life) awaitCopies() {
	l.t.Helper()
	l.await(convergence, "the end of backups and restores", func(ctx context.Context) (bool, error) {
		api, err := l.API(l.Servers()[0])
		if err != nil {
			return false, err
		}
		list, err := api.Tasks().ListTasks(ctx, &cairnv1.ListTasksRequest{Running: true})
		return err == nil && !slices.ContainsFunc(list.GetTasks(), func(t *cairnv1.Task) bool { return t.GetRepository() != "" }), err
	})
}

// checkBackups demands that a share is complete if it was restored from a backup, and that every backup in the list can be restored.
func (l *life) checkBackups(shares map[string]bool) {
	l.t.Helper()
	if len(l.Servers()) > 1 {
		return // they have no repository
	}
	ctx := l.t.Context()
	for name := range shares {
		if strings.HasPrefix(name, "restored-") {
			l.cluster.check(l.isWhole(ctx, name))
		}
	}
	list, err := l.Run(ctx, "backup", "list", local.Repository, "-o", "name")
	l.cluster.check(err)
	for _, backup := range strings.Fields(string(list)) {
		l.cluster.check(l.all(ctx, "backup restore "+local.Repository+" "+backup+" --as checked"))
		l.cluster.check(l.isWhole(ctx, "checked"))
		l.cluster.check(l.all(ctx, "backup delete "+local.Repository+" "+backup+" --yes"))
		l.cluster.check(l.remove(ctx, "checked"))
	}
}
