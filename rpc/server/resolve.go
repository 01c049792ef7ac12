package server

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// allProjects is what a list takes for "of every project".
const allProjects = "*"

// bound returns one of the projects that the caller is confined to, or "" if it sees all.
func (c *caller) bound() cairn.ProjectID { return c.user.Project }

// sees reports whether the caller's role in the project suffices for this call. Resources of the
// cluster have no project.
func (c *caller) sees(project cairn.ProjectID) bool {
	return c.bound() == "" || c.bound() == project || slices.Contains(c.visible, project)
}

func (c *caller) seesShare(s *cairn.Share) bool { return c.sees(s.Project) }
func (c *caller) seesGroup(g *cairn.Group) bool { return c.sees(g.Project) }

// project is where the names of a request belong.
func (c *caller) project(asked string) (cairn.ProjectID, error) {
	project := cmp.Or(cairn.ProjectID(asked), c.rights.home, c.bound(), cairn.DefaultProject)
	switch role := c.rights.in(project); {
	case c.sees(project):
		return project, cairn.CheckName("project", string(project))
	case role != "":
		return "", fmt.Errorf("project %s: user %s has only role %s there: %w", shown(string(project)), c.user.Name, role, cairn.ErrDenied)
	case len(c.rights.projects) > 1:
		return "", fmt.Errorf("project %s: user %s has no role there: %w", shown(string(project)), c.user.Name, cairn.ErrDenied)
	}
	return "", fmt.Errorf("project %s: user %s is bound to project %s: %w", shown(string(project)), c.user.Name, c.bound(), cairn.ErrDenied)
}

// projects is what a list is about: one project, or all ("").
func (c *caller) projects(asked string) (cairn.ProjectID, error) {
	if asked != allProjects {
		return c.project(asked)
	}
	if c.bound() != "" {
		return "", fmt.Errorf("project *: user %s is bound to project %s: %w", c.user.Name, c.bound(), cairn.ErrDenied)
	}
	return "", nil
}

// projectsToFilter is projects for a list that omits the rows which the caller does not see. So a
// user with roles in several projects can list all of them.
func (c *caller) projectsToFilter(asked string) (cairn.ProjectID, error) {
	if asked == allProjects && len(c.visible) > 1 {
		return "", nil
	}
	return c.projects(asked)
}

// onlyProject returns the caller's project if it sees just one. Otherwise it returns "", and rows
// must be checked with sees.
func (c *caller) onlyProject() cairn.ProjectID {
	if len(c.visible) > 1 {
		return ""
	}
	return c.bound()
}

// share finds a share by ID, or by name in the project. A volume is volume/NAME, since a file share may have the same name, now or later:
// NAME alone, or share/NAME, is never a volume. What the caller may not see is not found.
func (c *caller) share(v *fsm.View, text, project string) (*cairn.Share, error) {
	kind := cairn.KindShare
	name, volume := strings.CutPrefix(text, string(cairn.KindVolume)+"/")
	if volume {
		kind, text = cairn.KindVolume, name
	} else {
		text = strings.TrimPrefix(text, string(cairn.KindShare)+"/")
	}
	if text == "" {
		return nil, fmt.Errorf("%s: name or ID is missing: %w", kind, cairn.ErrInvalid)
	}
	if isID(text) {
		if s := v.Share(cairn.ShareID(strings.ToLower(text))); s != nil && !s.Bin.Closed && c.sees(s.Project) && (s.Volume() || !volume) {
			return s, nil
		}
		return nil, fmt.Errorf("%s %s: %w", kind, text, cairn.ErrNotFound)
	}
	in, err := c.project(project)
	if err != nil {
		return nil, err
	}
	var found []*cairn.Share
	files, block := v.ShareByName(in, cairn.FormatFiles, text), v.ShareByName(in, cairn.FormatBlock, text)
	for _, s := range []*cairn.Share{files, block} {
		if s != nil && s.Volume() == volume {
			found = append(found, s)
		}
	}
	switch {
	case len(found) == 1:
		return found[0], nil
	case len(found) == 2: // one of them is a volume of the first release
		return nil, fmt.Errorf("share %s: project %s has two with that name; use the ID: %w", text, in, cairn.ErrInvalid)
	case !volume && block != nil:
		return nil, fmt.Errorf("share %s: project %s has only a volume with that name; call it volume/%s: %w", text, in, text, cairn.ErrNotFound)
	}
	if deletedByName(v, in, kind, text) != nil {
		return nil, cairn.CauseDeleted.Wrap(fmt.Errorf("%s %s: was deleted; restore it from the recycle bin: %w", kind, shown(text), cairn.ErrNotFound), kind, text, in)
	}
	return nil, cairn.CauseNoSuchObject.Wrap(fmt.Errorf("%s %s: project %s has none with that name: %w", kind, shown(text), in, cairn.ErrNotFound), kind, text)
}

// callName is what requests call a share by its name.
func callName(s *cairn.Share) string {
	if s.Volume() {
		return s.Ref().String()
	}
	return s.Name
}

// snapshot finds a snapshot by ID, or by name together with its share.
func (c *caller) snapshot(v *fsm.View, text, share, project string) (*cairn.Snapshot, error) {
	if text == "" {
		return nil, fmt.Errorf("snapshot: name or ID is missing: %w", cairn.ErrInvalid)
	}
	var of *cairn.Share
	if share != "" {
		var err error
		if of, err = c.share(v, share, project); err != nil {
			return nil, err
		}
	}
	if isID(text) {
		snap := v.Snapshot(cairn.SnapshotID(strings.ToLower(text)))
		if snap == nil || !c.sees(snap.Project) || v.Share(snap.Share).Bin.Closed || of != nil && of.ID != snap.Share {
			return nil, fmt.Errorf("snapshot %s: %w", text, cairn.ErrNotFound)
		}
		return snap, nil
	}
	if of == nil {
		return nil, fmt.Errorf("snapshot %s: name its share, too, or use the snapshot's ID: %w", shown(text), cairn.ErrInvalid)
	}
	if snap := v.SnapshotByName(of.ID, text); snap != nil {
		return snap, nil
	}
	return nil, fmt.Errorf("snapshot %s: share %s has none with that name: %w", shown(text), of.Name, cairn.ErrNotFound)
}

// findNode finds a node by name or ID.
func findNode(v *fsm.View, text string) (*cairn.Node, error) {
	if text == "" {
		return nil, fmt.Errorf("node: name or ID is missing: %w", cairn.ErrInvalid)
	}
	if n := v.NodeByName(text); n != nil {
		return n, nil
	}
	if n := v.Node(cairn.NodeID(strings.ToLower(text))); n != nil {
		return n, nil
	}
	return nil, fmt.Errorf("node %s: %w", shown(text), cairn.ErrNotFound)
}

// findPool finds a pool by "node/pool", where the node is a name or an ID.
func findPool(v *fsm.View, text string) (*cairn.Pool, error) {
	nodeText, name, ok := strings.Cut(text, "/")
	if !ok || nodeText == "" || name == "" {
		return nil, fmt.Errorf("pool %s: want node/pool, such as n1/data: %w", shown(text), cairn.ErrInvalid)
	}
	n, err := findNode(v, nodeText)
	if err != nil {
		return nil, err
	}
	if p := v.Pool(cairn.MakePoolID(n.ID, name)); p != nil {
		return p, nil
	}
	return nil, fmt.Errorf("pool %s: node %s has none with that name: %w", shown(text), n.Name, cairn.ErrNotFound)
}

// shown quotes text of a request for an error message, cut to a length that fits there.
func shown(text string) string {
	if len(text) > 60 {
		text = text[:60] + "…"
	}
	return strconv.Quote(text)
}
