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

// allProjects is the project name with which a list request selects all projects.
const allProjects = "*"

// boundProject returns one of the projects that the caller is confined to, or "" if the caller sees
// all projects.
func (c *caller) boundProject() cairn.ProjectID { return c.user.Project }

// canSee reports whether the caller's role in the project permits this call. For cluster-wide
// resources, project is "".
func (c *caller) canSee(project cairn.ProjectID) bool {
	return c.boundProject() == "" || c.boundProject() == project || slices.Contains(c.visible, project)
}

func (c *caller) canSeeShare(s *cairn.Share) bool { return c.canSee(s.Project) }
func (c *caller) canSeeGroup(g *cairn.Group) bool { return c.canSee(g.Project) }

// canFindShare reports whether the caller sees the share, and the recycle bin does not hide it.
func (c *caller) canFindShare(s *cairn.Share) bool { return !s.Bin.Closed && c.canSee(s.Project) }

func (c *caller) defaultProject() cairn.ProjectID {
	return cmp.Or(c.rights.defaultProject, c.boundProject(), cairn.DefaultProject)
}

// resolveProject returns the requested project, or the caller's default project, and checks that
// the caller has access to it.
func (c *caller) resolveProject(requested string) (cairn.ProjectID, error) {
	project := cmp.Or(cairn.ProjectID(requested), c.defaultProject())
	switch role := c.rights.roleIn(project); {
	case c.canSee(project):
		return project, cairn.CheckName("project", string(project))
	case role != "":
		return "", fmt.Errorf("project %s: user %s has only role %s there: %w", quoteTruncated(string(project)), c.user.Name, role, cairn.ErrDenied)
	case len(c.rights.projects) > 1:
		return "", fmt.Errorf("project %s: user %s has no role there: %w", quoteTruncated(string(project)), c.user.Name, cairn.ErrDenied)
	}
	return "", fmt.Errorf("project %s: user %s is bound to project %s: %w", quoteTruncated(string(project)), c.user.Name, c.boundProject(), cairn.ErrDenied)
}

// resolveProjectOrWildcard is like resolveProject, but also accepts "*" from callers who see all
// projects. For "*" it returns "".
func (c *caller) resolveProjectOrWildcard(requested string) (cairn.ProjectID, error) {
	if requested != allProjects {
		return c.resolveProject(requested)
	}
	if c.boundProject() != "" {
		return "", fmt.Errorf("project *: user %s is bound to project %s: %w", c.user.Name, c.boundProject(), cairn.ErrDenied)
	}
	return "", nil
}

// resolveMultiProjectList returns the project that a list request selects, or "" for several
// projects. Unlike resolveProjectOrWildcard, it also accepts "*" from a user with roles in several
// projects. The handler must then check each result with canSee.
func (c *caller) resolveMultiProjectList(requested string) (cairn.ProjectID, error) {
	if requested == allProjects && len(c.visible) > 1 {
		return "", nil
	}
	return c.resolveProjectOrWildcard(requested)
}

// soleVisibleProject returns the caller's project if the caller sees exactly one. Otherwise it
// returns "", and the handler must check each row with canSee.
func (c *caller) soleVisibleProject() cairn.ProjectID {
	if len(c.visible) > 1 {
		return ""
	}
	return c.boundProject()
}

// findShare finds a share by ID, or by name in the project. A volume must be named volume/NAME,
// because a file share may have or later get the same name; NAME and share/NAME never match a
// volume. Shares that the caller may not see are reported as not found.
func (c *caller) findShare(v *fsm.View, text, project string) (*cairn.Share, error) {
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
		if s := v.Share(cairn.ShareID(strings.ToLower(text))); s != nil && c.canFindShare(s) && (s.IsVolume() || !volume) {
			return s, nil
		}
		return nil, fmt.Errorf("%s %s: %w", kind, text, cairn.ErrNotFound)
	}
	in, err := c.resolveProject(project)
	if err != nil {
		return nil, err
	}
	var found []*cairn.Share
	files, block := v.ShareByName(in, cairn.FormatFiles, text), v.ShareByName(in, cairn.FormatBlock, text)
	for _, s := range []*cairn.Share{files, block} {
		if s != nil && s.IsVolume() == volume {
			found = append(found, s)
		}
	}
	switch {
	case len(found) == 1:
		return found[0], nil
	case len(found) == 2:
		// The name is ambiguous. This happens only if a block share from Cairn's first release has
		// the same name as a file share.
		return nil, fmt.Errorf("share %s: project %s has two with that name; use the ID: %w", text, in, cairn.ErrInvalid)
	case !volume && block != nil:
		return nil, fmt.Errorf("share %s: project %s has only a volume with that name; call it volume/%s: %w", text, in, text, cairn.ErrNotFound)
	}
	if findDeletedShareByName(v, in, kind, text) != nil {
		return nil, cairn.CauseDeleted.Wrap(fmt.Errorf("%s %s: was deleted; restore it from the recycle bin: %w", kind, quoteTruncated(text), cairn.ErrNotFound), kind, text, in)
	}
	return nil, cairn.CauseNoSuchObject.Wrap(fmt.Errorf("%s %s: project %s has none with that name: %w", kind, quoteTruncated(text), in, cairn.ErrNotFound), kind, text)
}

// qualifiedShareName returns the name by which requests refer to a share: NAME, or volume/NAME for
// a volume.
func qualifiedShareName(s *cairn.Share) string {
	if s.IsVolume() {
		return s.Ref().String()
	}
	return s.Name
}

// findSnapshot finds a snapshot by ID, or by name within a share.
func (c *caller) findSnapshot(v *fsm.View, text, share, project string) (*cairn.Snapshot, error) {
	if text == "" {
		return nil, fmt.Errorf("snapshot: name or ID is missing: %w", cairn.ErrInvalid)
	}
	var parent *cairn.Share
	if share != "" {
		var err error
		if parent, err = c.findShare(v, share, project); err != nil {
			return nil, err
		}
	}
	if isID(text) || isSnapshotID(text) && v.Snapshot(cairn.SnapshotID(text)) != nil {
		snap := v.Snapshot(cairn.SnapshotID(strings.ToLower(text)))
		if snap == nil || !c.canSee(snap.Project) || v.Share(snap.Share).Bin.Closed || parent != nil && parent.ID != snap.Share {
			return nil, fmt.Errorf("snapshot %s: %w", text, cairn.ErrNotFound)
		}
		return snap, nil
	}
	if parent == nil {
		return nil, fmt.Errorf("snapshot %s: name its share or volume, too, or use the snapshot's ID: %w", quoteTruncated(text), cairn.ErrInvalid)
	}
	if snap := v.SnapshotByName(parent.ID, text); snap != nil {
		return snap, nil
	}
	return nil, fmt.Errorf("snapshot %s: %s %s has none with that name: %w", quoteTruncated(text), parent.Ref().Kind, parent.Name, cairn.ErrNotFound)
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
	return nil, fmt.Errorf("node %s: %w", quoteTruncated(text), cairn.ErrNotFound)
}

// findPool finds a pool by "node/pool", where the node is a name or an ID.
func findPool(v *fsm.View, text string) (*cairn.Pool, error) {
	nodeText, name, err := splitPoolName(text)
	if err != nil {
		return nil, err
	}
	n, err := findNode(v, nodeText)
	if err != nil {
		return nil, err
	}
	if p := v.Pool(cairn.MakePoolID(n.ID, name)); p != nil {
		return p, nil
	}
	return nil, fmt.Errorf("pool %s: node %s has none with that name: %w", quoteTruncated(text), n.Name, cairn.ErrNotFound)
}

// quoteTruncated quotes text from a request for an error message, truncated to 60 bytes.
func quoteTruncated(text string) string {
	if len(text) > 60 {
		text = text[:60] + "…"
	}
	return strconv.Quote(text)
}

// findTargetPool is like findPool, but also accepts the name of a node that has one pool. Requests
// that change the pool itself must use findPool.
func findTargetPool(v *fsm.View, text string) (*cairn.Pool, error) {
	if text == "" || strings.Contains(text, "/") {
		return findPool(v, text)
	}
	n, err := findNode(v, text)
	if err != nil {
		return nil, err
	}
	pools := slices.Collect(filter(v.Pools(), func(p *cairn.Pool) bool { return p.Node == n.ID }))
	switch len(pools) {
	case 0:
		return nil, fmt.Errorf("node %s: has no pool; choose another node: %w", n.Name, cairn.ErrNotFound)
	case 1:
		return pools[0], nil
	}
	var names []string
	for _, p := range pools {
		names = append(names, poolName(v, p.ID))
	}
	return nil, fmt.Errorf("node %s: has %d pools; name one of %s: %w", n.Name, len(pools), strings.Join(names, ", "), cairn.ErrInvalid)
}
