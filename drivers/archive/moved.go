package archive

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io/fs"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// If the tree and its base share files through hard links, a moved file is a file of the base under
// a new name. A Partial stream sends only its old path, and the receiver links to that.

// maxMovable limits the files of the base that a sender remembers.
const maxMovable = 1_000_000

// movableFiles returns the paths of the base's regular files within the scope.
func movableFiles(ctx context.Context, base *tree.Dir, scope *tree.Scope) (map[tree.ID]*tree.Path, error) {
	m := &movableFinder{found: make(map[tree.ID]*tree.Path), scopes: []*tree.Scope{scope}}
	return m.found, tree.Walk(ctx, base, m)
}

// movableFinder is the tree.Visitor of movableFiles.
type movableFinder struct {
	found   map[tree.ID]*tree.Path
	current *tree.Path
	scopes  []*tree.Scope
}

// List implements tree.Lister.
func (m *movableFinder) List(name string, dir *tree.Dir) ([]string, error) {
	scope := m.scopes[len(m.scopes)-1]
	if m.current == nil {
		m.current = &tree.Path{}
	} else {
		scope, _ = scope.Below(name)
		m.current, m.scopes = m.current.Below(name), append(m.scopes, scope)
	}
	return scope.List(dir)
}

// Visit implements tree.Visitor.
func (m *movableFinder) Visit(n *tree.Node) (into bool, err error) {
	if tree.IsFile(&n.Stat) && n.Stat.Nlink > 1 && n.PathLength() <= maxLinkTarget && len(m.found) < maxMovable {
		m.found[tree.IDOf(&n.Stat)] = m.current.Below(n.Name)
	}
	return tree.IsDir(&n.Stat), nil
}

// Enter implements tree.Visitor.
func (*movableFinder) Enter(string, *tree.Dir, []string) error { return nil }

// Leave implements tree.Visitor.
func (m *movableFinder) Leave(*tree.Node) error {
	m.current, m.scopes = m.current.Above, m.scopes[:len(m.scopes)-1]
	return nil
}

func (s *streamWriter) onMoved(at, old *tree.Path) error {
	return s.writeEntry(at, &tar.Header{Typeflag: tar.TypeLink, Linkname: treePrefix + old.String()}, map[string]string{recordMoved: "1"})
}

func (c *sizeEstimator) onMoved(_, _ *tree.Path) error {
	c.bytes++
	return nil
}

// linkToBase creates name as a hard link to a file of the base.
func (u *extractor) linkToBase(old []string, name string) error {
	if u.base == nil {
		return fmt.Errorf("is a moved file, but there is no base: %w", cairn.ErrCorrupt)
	}
	err := u.createHardLink(u.base, old, name)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
		return fmt.Errorf("the base lacks the moved file: %w: %w", cairn.ErrCorrupt, err)
	}
	return err
}
