package tree

import (
	"errors"
	"io/fs"
	"maps"
	"slices"
)

// Scope is a part of a tree: the top directory's own attributes, and some of its entries, each with
// a Scope of its own. The entries need not exist. The zero value has no entries, and a nil *Scope
// is the whole tree.
type Scope struct{ entries map[string]*Scope }

// Add adds the named entry with everything below it.
func (s *Scope) Add(name string) { s.set(name, nil) }

func (s *Scope) set(name string, below *Scope) {
	if s == nil {
		return
	}
	if s.entries == nil {
		s.entries = make(map[string]*Scope)
	}
	s.entries[name] = below
}

// AddDir adds the named directory without its entries, and returns the directory's scope.
func (s *Scope) AddDir(name string) *Scope {
	below, ok := s.Below(name)
	if !ok {
		below = &Scope{}
		s.set(name, below)
	}
	return below
}

// AddPath is AddDir for each component of the path.
func (s *Scope) AddPath(dir *Path) *Scope {
	for _, name := range dir.Names() {
		s = s.AddDir(name)
	}
	return s
}

// Below returns the scope of the named entry, and whether s includes the entry.
func (s *Scope) Below(name string) (below *Scope, ok bool) {
	if s == nil {
		return nil, true
	}
	below, ok = s.entries[name]
	return below, ok
}

// Covers reports whether s includes the path with everything below it.
func (s *Scope) Covers(path *Path) bool {
	for _, name := range path.Names() {
		var ok bool
		if s, ok = s.Below(name); !ok {
			return false
		}
	}
	return s == nil
}

// Merge adds other to s and returns the result, as append does. It keeps no reference to other.
func (s *Scope) Merge(other *Scope) *Scope {
	if s == nil || other == nil {
		return nil
	}
	for todo := [][2]*Scope{{s, other}}; len(todo) > 0; {
		to, from := todo[len(todo)-1][0], todo[len(todo)-1][1]
		todo = todo[:len(todo)-1]
		for name, below := range from.entries {
			if below == nil {
				to.Add(name)
			} else if into := to.AddDir(name); into != nil {
				todo = append(todo, [2]*Scope{into, below})
			}
		}
	}
	return s
}

// HasMoreThan reports whether s names more than n entries, or is the whole tree.
func (s *Scope) HasMoreThan(n int) bool {
	for todo := []*Scope{s}; s != nil && len(todo) > 0 && n >= 0; {
		next := todo[len(todo)-1]
		if todo = todo[:len(todo)-1]; next != nil {
			n -= len(next.entries)
			todo = slices.AppendSeq(todo, maps.Values(next.entries))
		}
	}
	return s == nil || n < 0
}

// List returns the sorted names of the entries of dir that s includes.
func (s *Scope) List(dir *Dir) ([]string, error) {
	if s == nil {
		return dir.Names()
	}
	var names []string
	for _, name := range slices.Sorted(maps.Keys(s.entries)) {
		if _, err := dir.Lstat(name); err == nil {
			names = append(names, name)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}
	return names, nil
}
