package tree

import (
	"slices"
	"strconv"
	"strings"
)

// Path is a path in a tree, stored as a name and a pointer to its parent, so that each name is in
// memory only once. The top has no name and no parent.
type Path struct {
	Above *Path
	Name  string
	Level int // depth below the top
}

// Below returns the path of the named child of p.
func (p *Path) Below(name string) *Path { return &Path{p, name, p.Level + 1} }

// Names returns the path's components, starting below the top.
func (p *Path) Names() []string {
	var names []string
	for ; p.Above != nil; p = p.Above {
		names = append(names, p.Name)
	}
	slices.Reverse(names)
	return names
}

// String returns the slash-separated path, or "." for the top.
func (p *Path) String() string {
	if p.Above == nil {
		return "."
	}
	return strings.Join(p.Names(), "/")
}

// Short formats a path for messages. It keeps the end of a long path and quotes unprintable
// characters.
func Short(path string) string {
	const maxLength = 200
	if len(path) > maxLength {
		end := path[len(path)-maxLength:]
		path = "…" + end[strings.IndexByte(end, '/')+1:]
	}
	if quoted := strconv.Quote(path); quoted != `"`+path+`"` {
		return quoted
	}
	return path
}
