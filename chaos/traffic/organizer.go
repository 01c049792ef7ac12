package traffic

import (
	"context"
	"fmt"
	"maps"
	"path"
	"slices"

	"github.com/cairn-storage/cairn/internal/testkit/nfsclient"
)

const (
	organizedDir = "tree"
	maxEntries   = 6
)

// organizer changes the names, modes and sizes in a directory. NFS has no commit for such changes,
// so each must be durable when the server responds.
type organizer struct {
	*mountedClient
	entries map[string]nfsclient.Attributes // by path; directories have no size
	names   int
}

func newOrganizer(ctx context.Context, m *mountedClient) (*organizer, error) {
	return &organizer{mountedClient: m, entries: map[string]nfsclient.Attributes{}}, m.client.Mkdir(ctx, organizedDir)
}

// newPath returns an unused path. Its extension specifies the type of the entry.
func (o *organizer) newPath(extension string) string {
	o.names++
	return fmt.Sprint(organizedDir, "/", o.names, extension)
}

func isDir(name string) bool { return path.Ext(name) == ".d" }

// step verifies before it changes, so a fault during the pause follows an acknowledged change.
func (o *organizer) step(ctx context.Context) error {
	if err := o.verify(ctx); err != nil {
		return err
	}
	if len(o.entries) <= o.random.IntN(maxEntries) {
		return o.createEntry(ctx)
	}
	name := slices.Sorted(maps.Keys(o.entries))[o.random.IntN(len(o.entries))]
	attributes := o.entries[name]
	switch dice := o.random.IntN(4); {
	case dice == 0:
		delete(o.entries, name)
		return o.client.Remove(ctx, name)
	case dice == 1:
		to := o.newPath(path.Ext(name))
		delete(o.entries, name)
		o.entries[to] = attributes
		return o.client.Rename(ctx, name, to)
	case dice == 2 || isDir(name):
		attributes.Mode = 0o700 | o.random.Uint32N(0o100)
		o.entries[name] = attributes
		return o.client.Chmod(ctx, name, attributes.Mode)
	}
	attributes.Size = o.random.Int64N(1 << 16)
	o.entries[name] = attributes
	file, err := o.client.Open(ctx, name)
	if err == nil {
		err = file.Truncate(ctx, attributes.Size)
	}
	if err != nil {
		return err
	}
	return file.Close(ctx)
}

func (o *organizer) createEntry(ctx context.Context) error {
	if o.withProbability(50) {
		name := o.newPath(".d")
		o.entries[name] = nfsclient.Attributes{Mode: 0o755}
		return o.client.Mkdir(ctx, name)
	}
	name := o.newPath("")
	o.entries[name] = nfsclient.Attributes{Mode: 0o644}
	return o.client.WriteFile(ctx, name, nil)
}

func (o *organizer) verify(ctx context.Context) error {
	names, err := o.client.List(ctx, organizedDir)
	if err != nil {
		return err
	}
	found := map[string]nfsclient.Attributes{}
	for _, name := range names {
		attributes, err := o.client.Stat(ctx, path.Join(organizedDir, name))
		if err != nil {
			return err
		}
		if isDir(name) {
			attributes.Size = 0
		}
		found[path.Join(organizedDir, name)] = attributes
	}
	o.recordRead(organizedDir, describeEntries(found), describeEntries(o.entries))
	o.entries = found // A difference is reported only once.
	return nil
}

func (*organizer) finish() {}

func describeEntries(entries map[string]nfsclient.Attributes) (text string) {
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		text += fmt.Sprintf("%s mode %o size %d; ", path.Base(name), entries[name].Mode, entries[name].Size)
	}
	return text
}
