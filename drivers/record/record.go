// Package record stores the desired exports of a node's NFS exporters as comment lines in the NFS
// server's own configuration file. One atomically written file thus holds both the configuration
// and the state that it was derived from. The package also converts access rules into client
// networks.
//
// It knows no server's syntax, and does not check that a server has applied its file.
package record

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// prefix starts every line of a record. Both exports(5) and Ganesha treat such a line as a comment.
const prefix = "# cairn: "

// Entry is one export that the exporter was asked to serve.
type Entry struct {
	Spec drivers.ExportSpec
	// Withdrawn is set when the export is no longer served and clients' remaining access to it is
	// being revoked.
	Withdrawn bool
	// Number is the numeric export ID that some servers require. It is nonzero, unique among the
	// entries, and stable for the entry's lifetime.
	Number uint16
	// AliasNumber is like Number, for a second export under Spec.Name. It changes with the name,
	// and is 0 without one.
	AliasNumber uint16 `json:"-"`
}

// Record holds one NFS exporter's desired exports and each replica's minimum accepted epoch (its
// fence). It is not safe for concurrent use.
type Record struct {
	entries map[drivers.ExportID]Entry
	fences  map[cairn.ReplicaID]uint64
}

// line is the JSON content of one Cairn comment line in the configuration file. Exactly one field
// is set.
type line struct {
	Export *Entry `json:",omitempty"`
	Fence  *fence `json:",omitempty"`
}

type fence struct {
	Replica cairn.ReplicaID
	Below   uint64
}

// New returns a Record without exports.
func New() *Record {
	return &Record{entries: make(map[drivers.ExportID]Entry), fences: make(map[cairn.ReplicaID]uint64)}
}

// Parse reads the desired exports from Cairn's comment lines in a configuration file, and ignores
// all other lines. It skips corrupt comment lines and returns a message for each.
func Parse(text []byte) (r *Record, damage []string) {
	r = New()
	for number, row := range strings.Split(string(text), "\n") {
		body, ok := strings.CutPrefix(row, prefix)
		if !ok {
			continue
		}
		if err := r.parseLine(body); err != nil {
			damage = append(damage, fmt.Sprintf("line %d: %v", number+1, err))
		}
	}
	return r, damage
}

func (r *Record) parseLine(body string) error {
	var l line
	decoder := json.NewDecoder(strings.NewReader(body))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&l); err != nil {
		return err
	}
	switch {
	case l.Export != nil && Name(l.Export.Spec) != "":
		if _, err := Clients(l.Export.Spec.Rules, false); err != nil {
			return err
		}
		r.entries[l.Export.Spec.ID] = *l.Export
	case l.Fence != nil && isUUID(string(l.Fence.Replica)):
		r.fences[l.Fence.Replica] = l.Fence.Below
	default:
		return fmt.Errorf("neither an export nor a fence")
	}
	return nil
}

// Lines formats the record as sorted comment lines. Parse restores an equal record from them,
// except for readable names. Older versions would reject a line with one.
func (r *Record) Lines() []byte {
	var out bytes.Buffer
	for _, entry := range r.Entries() {
		entry.Spec.Name = ""
		writeLine(&out, line{Export: &entry})
	}
	for _, replica := range slices.Sorted(maps.Keys(r.fences)) {
		writeLine(&out, line{Fence: &fence{Replica: replica, Below: r.fences[replica]}})
	}
	return out.Bytes()
}

func writeLine(out *bytes.Buffer, l line) {
	body, err := json.Marshal(l)
	if err != nil {
		panic(err) // Marshaling strings, numbers and lists cannot fail.
	}
	out.WriteString(prefix)
	out.Write(body)
	out.WriteByte('\n')
}

// Entries returns all entries, sorted by replica and then by snapshot.
func (r *Record) Entries() []Entry {
	return slices.SortedFunc(maps.Values(r.entries), func(a, b Entry) int {
		return cmp.Or(cmp.Compare(a.Spec.ID.Replica, b.Spec.ID.Replica), cmp.Compare(a.Spec.ID.Snapshot, b.Spec.ID.Snapshot))
	})
}

// Entry returns the entry of an export.
func (r *Record) Entry(id drivers.ExportID) (Entry, bool) {
	e, ok := r.entries[id]
	return e, ok
}

// Put adds or replaces the entry for spec. It returns cairn.ErrStale if the epoch is lower than the
// recorded epoch or the fence, and cairn.ErrInvalid for a name that no server can offer.
func (r *Record) Put(spec drivers.ExportSpec) error {
	old, known := r.entries[spec.ID]
	floor := max(r.fences[spec.ID.Replica], old.Spec.Epoch)
	if spec.Epoch < floor {
		return fmt.Errorf("epoch %d is below %d: %w", spec.Epoch, floor, cairn.ErrStale)
	}
	if spec.Name != "" && !drivers.IsExportName(spec.Name) {
		return fmt.Errorf("name %q: is reserved, too long or has special characters: %w", spec.Name, cairn.ErrInvalid)
	}
	spec.Rules = slices.Clone(spec.Rules)
	entry := Entry{Spec: spec, Number: old.Number, AliasNumber: old.AliasNumber}
	var err error
	if !known || old.Spec.Root != spec.Root {
		entry.AliasNumber = 0
		if entry.Number, err = r.allocateNumber(Name(spec), 0); err != nil {
			return err
		}
	}
	if spec.Name != old.Spec.Name {
		entry.AliasNumber = 0
	}
	// The number also derives from the ID, so another share with this name rejects old file handles.
	if spec.Name != "" && entry.AliasNumber == 0 {
		if entry.AliasNumber, err = r.allocateNumber(Name(spec)+"/"+spec.Name, entry.Number); err != nil {
			return err
		}
	}
	r.entries[spec.ID] = entry
	return nil
}

// Withdraw marks an export as no longer served. It does nothing if the export is not in the record.
func (r *Record) Withdraw(id drivers.ExportID) {
	if e, ok := r.entries[id]; ok {
		e.Withdrawn = true
		r.entries[id] = e
	}
}

// Remove deletes the entry of an export.
func (r *Record) Remove(id drivers.ExportID) { delete(r.entries, id) }

// Fence raises a replica's minimum epoch to the "below" argument, so that Put rejects lower epochs.
// It never lowers the minimum. If the replica is exported with a lower epoch, Fence withdraws the
// export and returns true.
//
// A fence outlives the export, because a delayed request with an old epoch may still arrive. Each
// fenced replica adds one line to the configuration file.
func (r *Record) Fence(replica cairn.ReplicaID, below uint64) (withdrawn bool) {
	r.fences[replica] = max(r.fences[replica], below)
	id := drivers.ExportID{Replica: replica}
	if e, ok := r.entries[id]; !ok || e.Spec.Epoch >= below {
		return false
	}
	r.Withdraw(id)
	return true
}

// Served returns the entry to serve under each export name. If this node has two replicas of a
// share, the writable one takes precedence, then the one with the higher epoch.
func (r *Record) Served() map[string]Entry {
	served := make(map[string]Entry)
	for _, e := range r.Entries() {
		name := Name(e.Spec)
		if current, taken := served[name]; !e.Withdrawn && (!taken || takesPrecedence(e.Spec, current.Spec)) {
			served[name] = e
		}
	}
	return served
}

// ServedAs returns one entry of Served, without sorting all others.
func (r *Record) ServedAs(name string) (Entry, bool) {
	candidates := New()
	for id, e := range r.entries {
		if cmp.Or(string(id.Snapshot), string(e.Spec.Share)) == name {
			candidates.entries[id] = e
		}
	}
	e, ok := candidates.Served()[name]
	return e, ok
}

func takesPrecedence(a, b drivers.ExportSpec) bool {
	if ReadOnly(a) != ReadOnly(b) {
		return ReadOnly(b)
	}
	return a.Epoch > b.Epoch
}

// ReadOnly reports whether the export is read-only regardless of its access rules.
func ReadOnly(spec drivers.ExportSpec) bool { return spec.ReadOnly || spec.ID.Snapshot != "" }

// allocateNumber returns an unused export number. The search starts at a hash of the name, so that
// a number is not soon reused for another export: clients may still hold file handles that contain
// it. The number in reserved counts as used.
func (r *Record) allocateNumber(name string, reserved uint16) (uint16, error) {
	used := map[uint16]bool{reserved: true}
	for _, e := range r.entries {
		used[e.Number], used[e.AliasNumber] = true, true
	}
	delete(used, 0)
	hash := uint32(2166136261) // FNV-1a
	for _, b := range []byte(name) {
		hash = (hash ^ uint32(b)) * 16777619
	}
	const numbers = 1<<16 - 1 // 0 is not a valid number
	if len(used) >= numbers {
		return 0, fmt.Errorf("the server supports at most %d exports: %w", numbers, cairn.ErrCapacity)
	}
	for number := hash; ; number++ {
		if candidate := uint16(number%numbers) + 1; !used[candidate] {
			return candidate, nil
		}
	}
}

// Name returns the last element of the export's path for clients: the ID of the snapshot or the
// share, which is the same on every node. It returns "" if an ID in spec is not a UUID.
func Name(spec drivers.ExportSpec) string {
	name := string(spec.Share)
	if spec.ID.Snapshot != "" {
		name = string(spec.ID.Snapshot)
	}
	if !isUUID(name) || !isReplicaID(string(spec.ID.Replica)) {
		return ""
	}
	return name
}

// isReplicaID reports whether text is a UUID with an optional prefix of lowercase letters, digits
// and dashes. Failover drills use such a prefix for their clones.
func isReplicaID(text string) bool {
	before := max(0, len(text)-36)
	return isUUID(text[before:]) && !strings.ContainsFunc(text[:before], func(c rune) bool {
		return !('a' <= c && c <= 'z' || '0' <= c && c <= '9' || c == '-')
	})
}

// isUUID reports whether text is a UUID as Cairn writes it: lower case, with dashes.
func isUUID(text string) bool {
	if len(text) != 36 {
		return false
	}
	for i, c := range []byte(text) {
		dash := i == 8 || i == 13 || i == 18 || i == 23
		if dash != (c == '-') || !dash && !strings.ContainsRune("0123456789abcdef", rune(c)) {
			return false
		}
	}
	return true
}
