package fsm

import "github.com/cairn-storage/cairn"

// Limits on the total size of key-value pairs, in bytes.
const (
	// MaxAnnotationBytes applies to each resource.
	MaxAnnotationBytes = 64 << 10
	// maxReplicaAnnotationBytes is small, because a replica does not count in its project's
	// footprint, and every report rewrites its row. The same holds for a share server.
	maxReplicaAnnotationBytes = 2 << 10
	// maxRulePairBytes applies to all rules of a share or snapshot, which one response lists.
	maxRulePairBytes = 1 << 20
)

// Annotate changes the annotations of any resource that has them, whatever its status. It fails
// unless each annotation in Expect has that value; an absent annotation has the value "".
type Annotate struct {
	ID     string
	Set    map[string]string
	Remove []string
	Expect map[string]string
}

// UpdateAccess changes the metadata of an access rule.
type UpdateAccess struct {
	Rule           cairn.RuleID
	SetMetadata    map[string]string
	RemoveMetadata []string
}

func (*Annotate) opCode() Op                  { return OpAnnotate }
func (c *Annotate) idempotencyTarget() string { return "annotations/" + c.ID }

func (*UpdateAccess) opCode() Op                  { return OpUpdateAccess }
func (c *UpdateAccess) idempotencyTarget() string { return "access/" + string(c.Rule) }

// Annotated describes a resource that can have annotations.
type Annotated struct {
	Project     cairn.ProjectID
	Annotations map[string]string
	// put writes the resource's row with other annotations.
	put func(tx *Tx, annotations map[string]string) error
}

// Annotated returns the resource with the ID, or nil if no kind that can have annotations has it.
func (v *View) Annotated(id string) *Annotated {
	if s := getRow(v.shares, id); s != nil {
		row := *s
		return newAnnotated(s.Project, &row.Annotations, func(tx *Tx) error { putRow(tx, tx.shares, &row); return nil })
	}
	if u := getRow(v.unplaced, id); u != nil {
		row := *u
		return newAnnotated(u.Project, &row.Annotations, func(tx *Tx) error { putRow(tx, tx.unplaced, &row); return nil })
	}
	if s := getRow(v.snapshots, id); s != nil {
		row := *s
		return newAnnotated(s.Project, &row.Annotations, func(tx *Tx) error { putRow(tx, tx.snapshots, &row); return nil })
	}
	if g := getRow(v.groups, id); g != nil {
		row := *g
		return newAnnotated(g.Project, &row.Annotations, func(tx *Tx) error { putRow(tx, tx.groups, &row); return nil })
	}
	if s := getRow(v.groupSnapshots, id); s != nil {
		row := *s
		return newAnnotated(s.Project, &row.Annotations, func(tx *Tx) error { putRow(tx, tx.groupSnapshots, &row); return nil })
	}
	if r := getRow(v.replicas, id); r != nil {
		row := *r
		return newAnnotated(v.Share(r.Share).Project, &row.Annotations, func(tx *Tx) error {
			putRow(tx, tx.replicas, &row)
			return checkAnnotations(row.Annotations, maxReplicaAnnotationBytes)
		})
	}
	if r := getRow(v.rules, id); r != nil {
		row := *r
		return newAnnotated(v.Share(r.Share).Project, &row.Annotations, func(tx *Tx) error { return tx.putRuleWithPairs(&row) })
	}
	if n := getRow(v.networks, id); n != nil {
		row := *n
		return newAnnotated(n.Project, &row.Annotations, func(tx *Tx) error { putRow(tx, tx.networks, &row); return nil })
	}
	if s := getRow(v.securityServices, id); s != nil {
		row := *s
		return newAnnotated(s.Project, &row.Annotations, func(tx *Tx) error { putRow(tx, tx.securityServices, &row); return nil })
	}
	if s := getRow(v.servers, id); s != nil {
		row := *s
		return newAnnotated(s.Project, &row.Annotations, func(tx *Tx) error {
			putRow(tx, tx.servers, &row)
			return checkAnnotations(row.Annotations, maxReplicaAnnotationBytes)
		})
	}
	return nil
}

// newAnnotated takes the annotations field of a copied row, and the function that writes that copy.
func newAnnotated(project cairn.ProjectID, field *map[string]string, put func(*Tx) error) *Annotated {
	return &Annotated{project, *field, func(tx *Tx, annotations map[string]string) error {
		*field = annotations
		return put(tx)
	}}
}

func (c *Annotate) apply(tx *Tx) (string, error) {
	old := tx.Annotated(c.ID)
	if old == nil {
		return "", wrapf(cairn.ErrNotFound, "resource %.80q", c.ID)
	}
	for _, key := range sortedKeys(c.Expect) {
		if value := old.Annotations[key]; value != c.Expect[key] {
			return "", wrapf(cairn.ErrStale, "resource %s: annotation %.60q is %.60q, not %.60q", c.ID, key, value, c.Expect[key])
		}
	}
	annotations := updatedPairs(old.Annotations, c.Set, c.Remove)
	if err := checkAnnotations(annotations, MaxAnnotationBytes); err != nil {
		return "", err
	}
	return c.ID, old.put(tx, annotations)
}

func (c *UpdateAccess) apply(tx *Tx) (string, error) {
	old := tx.Rule(c.Rule)
	if old == nil {
		return "", notFoundError(cairn.KindRule, c.Rule)
	}
	row := *old
	row.Metadata = updatedPairs(old.Metadata, c.SetMetadata, c.RemoveMetadata)
	return string(c.Rule), tx.putRuleWithPairs(&row)
}

// putRuleWithPairs validates and writes a rule whose metadata or annotations have changed.
func (tx *Tx) putRuleWithPairs(row *cairn.AccessRule) error {
	if err := tx.checkDetails(nil, "", row.Metadata, row.Annotations); err != nil {
		return err
	}
	share := tx.Share(row.Share)
	row.Project = share.Project // A rule of an older version has none, and would not be counted.
	putRow(tx, tx.rules, row)
	total := 0
	for rule := range tx.RulesOf(row.Share, row.Snapshot) {
		total += pairBytes(rule.Metadata) + pairBytes(rule.Annotations)
	}
	if total > maxRulePairBytes {
		return wrapf(cairn.ErrQuota, "%s: its access rules would have more than %s of metadata and annotations", share.Ref(), cairn.FormatSize(maxRulePairBytes))
	}
	return nil
}

// updatedPairs is like updatedMetadata, but returns nil instead of an empty map, so that the field
// is not encoded.
func updatedPairs(old, set map[string]string, remove []string) map[string]string {
	if pairs := updatedMetadata(old, set, remove); len(pairs) > 0 {
		return pairs
	}
	return nil
}

func checkAnnotations(annotations map[string]string, maxBytes int) error {
	if n := pairBytes(annotations); n > maxBytes {
		return wrapf(cairn.ErrInvalid, "annotations: have %d bytes, at most %d are allowed", n, maxBytes)
	}
	return checkPairs("annotation", annotations, checkCharacters)
}

// checkIDUnused rejects an ID that a user chose if any resource has it. Annotate relies on IDs that
// are unique across kinds.
func (tx *Tx) checkIDUnused(kind cairn.Kind, id string) error {
	if tx.hasVersion(annotationsVersion) && tx.Annotated(id) != nil {
		return wrapf(cairn.ErrExists, "%s %s: that identifier is taken", kind, id)
	}
	return nil
}
