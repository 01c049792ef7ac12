package changes

import (
	"errors"
	"strings"
	"sync"
	"testing"

	"github.com/cairn-storage/cairn/internal/block"
)

// failAtEnd lets a test continue after a violation, so that its own checks find the harm too.
func failAtEnd(t *testing.T) block.ViolationHandler {
	var once sync.Once
	return func(violation error) error {
		once.Do(func() { t.Cleanup(func() { t.Error(violation) }) })
		return nil
	}
}

// TestViolationPreventsStore puts a record into states that only a bug could.
func TestViolationPreventsStore(t *testing.T) {
	store := func(f *fixture) error {
		_, err := f.Store(f.t.Context(), func() error { return errors.New("the pages become durable") })
		return err
	}
	for want, bug := range map[string]func(*fixture) error{
		"is not between 0 and 1": func(f *fixture) error { f.Now--; return store(f) },
		"is not between 1 and 3": func(f *fixture) error {
			f.mark(7)
			f.bookmarks[1].Earlier++
			return store(f)
		},
		"is ahead of the clock": func(f *fixture) error { f.Root.Newest += 2; return store(f) },
		"the tree lacks": func(f *fixture) error {
			return f.tree.assertHead(f.head, nil, map[change]Revision{{Range: units(1, 1)}: f.Now})
		},
		"the head has": func(f *fixture) error {
			for range MaxHeadSize / BookmarkSize {
				f.bookmarks, f.Now = append(f.bookmarks, Bookmark{Revision: f.Now}), f.Now+1
			}
			return store(f)
		},
		"overwritten in place": func(f *fixture) error {
			root := node{ref: f.Root, level: depth}
			return f.tree.assertPage(root, root, nil)
		},
		"is below a page": func(f *fixture) error {
			return f.tree.assertPage(node{}, node{ref: f.Root}, []ref{{Newest: f.Now}})
		},
	} {
		t.Run(want, func(t *testing.T) {
			f := newFixture(t, Shape{})
			f.Add(units(0, 1))
			f.mark(1)
			f.snapshot()
			f.tree.violated = nil
			if err := bug(f); !errors.Is(err, block.ErrViolation) || !strings.Contains(err.Error(), want) {
				t.Errorf("the step returns %v", err)
			}
		})
	}
}
