package fsm

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

// TestCommandEncodingMatchesGoldenFile compares the encoding of every command with
// testdata/encoding.txt. A released line never changes, because the logs of older releases contain
// those bytes. A new command adds a line. Fields that were added to a command later are zero in
// these lines.
func TestCommandEncodingMatchesGoldenFile(t *testing.T) {
	golden := readGolden(t)
	for op := range Op(255) {
		construct, ok := ops[op]
		if !ok {
			if golden[op] != "" {
				t.Errorf("op %d has golden bytes, but is not in the table: op numbers must never be removed", op)
			}
			continue
		}
		c := construct()
		if c.opCode() != op {
			t.Errorf("op %d constructs a %T, whose opCode() is %d", op, c, c.opCode())
		}
		meta, n := Meta{}, 0
		fillWithDistinctValues(reflect.ValueOf(&meta).Elem(), &n)
		fillWithDistinctValues(reflect.ValueOf(c).Elem(), &n)
		data := Encode(meta, c)
		line := fmt.Sprintf("%d %s %s", op, reflect.TypeOf(c).Elem().Name(), hex.EncodeToString(data))
		switch golden[op] {
		case line:
		case "":
			t.Errorf("op %d has no golden bytes; add this line to testdata/encoding.txt:\n%s", op, line)
		default:
			t.Errorf("op %d is encoded differently from what older logs hold:\n got %s\nwant %s", op, line, golden[op])
		}
		decodedMeta, decoded, err := Decode(data)
		if err != nil || decodedMeta != meta || !reflect.DeepEqual(decoded, c) {
			t.Errorf("op %d: decoded %+v %+v, %v", op, decodedMeta, decoded, err)
		}
	}
}

func readGolden(t *testing.T) map[Op]string {
	t.Helper()
	data, err := os.ReadFile(filepath.Join("testdata", "encoding.txt"))
	if err != nil {
		t.Fatal(err)
	}
	golden := make(map[Op]string)
	for line := range strings.SplitSeq(strings.TrimSpace(string(data)), "\n") {
		var op Op
		if _, err := fmt.Sscanf(line, "%d ", &op); err != nil {
			t.Fatalf("%s: %v", line, err)
		}
		golden[op] = line
	}
	return golden
}

// TestRowEncodingMatchesGoldenFile compares the encoding of every table's rows with
// testdata/rows.txt, because state snapshots contain those bytes.
func TestRowEncodingMatchesGoldenFile(t *testing.T) {
	data, err := os.ReadFile(filepath.Join("testdata", "rows.txt"))
	if err != nil {
		t.Fatal(err)
	}
	golden := make(map[string]string)
	for line := range strings.Lines(string(data)) {
		table, _, _ := strings.Cut(line, " ")
		golden[table] = strings.TrimSpace(line)
	}
	for _, table := range newView().tables() {
		name := string(table.name)
		row, n := reflect.New(rowType(table)).Elem(), 0
		fillWithDistinctValues(row, &n)
		if line := name + " " + hex.EncodeToString(layoutOf(row.Type()).appendEncoded(nil, row)); line != golden[name] {
			t.Errorf("rows of %s are encoded differently from what older snapshots hold:\n got %s\nwant %s", name, line, golden[name])
		}
		delete(golden, name)
	}
	for name := range golden {
		t.Errorf("table %s has golden bytes but no longer exists: older snapshots contain its rows", name)
	}
}

func rowType(table *rawTable) reflect.Type { return reflect.TypeOf(table.newRow().row).Elem() }

// fillWithDistinctValues gives every first-release field a distinct value, so that swapped fields
// are detected. Later fields stay zero.
func fillWithDistinctValues(v reflect.Value, n *int) {
	*n++
	switch v.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			if _, later := v.Type().Field(i).Tag.Lookup("since"); !later {
				fillWithDistinctValues(v.Field(i), n)
			}
		}
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 2, 2))
		for i := range v.Len() {
			fillWithDistinctValues(v.Index(i), n)
		}
	case reflect.Map:
		v.Set(reflect.ValueOf(map[string]string{"z": "1", "a": "2", "m": "3"}).Convert(v.Type()))
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillWithDistinctValues(v.Elem(), n)
	case reflect.String:
		v.SetString(fmt.Sprintf("v%d", *n))
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Uint8, reflect.Uint32, reflect.Uint64:
		v.SetUint(uint64(*n))
	case reflect.Int64:
		// Shift the value so that the fields cover all of msgpack's integer widths.
		v.SetInt(int64(*n) << (*n % 40))
	default:
		panic("fillDistinct: unsupported field type: " + v.Type().String())
	}
}

// TestCommandsUseOnlySortableMaps checks that commands contain only the map type whose keys the
// encoder sorts.
func TestCommandsUseOnlySortableMaps(t *testing.T) {
	var visit func(path string, typ reflect.Type)
	visit = func(path string, typ reflect.Type) {
		switch typ.Kind() {
		case reflect.Struct:
			for i := range typ.NumField() {
				field := typ.Field(i)
				if !field.IsExported() {
					t.Errorf("%s.%s is not exported, so it would not be replicated", path, field.Name)
				}
				visit(path+"."+field.Name, field.Type)
			}
		case reflect.Slice, reflect.Pointer:
			visit(path, typ.Elem())
		case reflect.Map:
			if typ != reflect.TypeFor[map[string]string]() {
				t.Errorf("%s is a %s: its keys would be encoded in random order", path, typ)
			}
		case reflect.Float32, reflect.Float64, reflect.Interface, reflect.Int:
			t.Errorf("%s is a %s: not the same on every machine", path, typ)
		}
	}
	for _, construct := range ops {
		typ := reflect.TypeOf(construct()).Elem()
		visit(typ.Name(), typ)
	}
}

func TestDecodeRejectsMalformedInput(t *testing.T) {
	good := Encode(Meta{Token: "t"}, &DeleteShare{ID: "s"})
	for _, c := range []struct {
		name string
		data []byte
		want error
	}{
		{"nothing", nil, cairn.ErrCorrupt},
		{"an unknown op", append([]byte{254}, good[1:]...), cairn.ErrUpgrade},
		{"op 0", append([]byte{0}, good[1:]...), cairn.ErrUpgrade},
		{"another command's fields", append([]byte{byte(OpResizeShare)}, good[1:]...), cairn.ErrCorrupt},
		{"a missing byte", good[:len(good)-1], cairn.ErrCorrupt},
		{"only the op", good[:1], cairn.ErrCorrupt},
		{"a byte too many", append(bytes.Clone(good), 0), cairn.ErrCorrupt},
		{"array of three elements", []byte{byte(OpDeleteShare), 0x93, 0xc0, 0xc0, 0xc0}, cairn.ErrCorrupt},
		{"a string of 4 GiB", []byte{byte(OpDeleteShare), 0x92, 0xdb, 0xff, 0xff, 0xff, 0xff}, cairn.ErrCorrupt},
		{"an array of 4 G values", []byte{byte(OpDeleteShare), 0xdd, 0xff, 0xff, 0xff, 0xff}, cairn.ErrCorrupt},
		{"a float", []byte{byte(OpDeleteShare), 0x92, 0xcb, 0, 0, 0, 0, 0, 0, 0, 0, 0xc0}, cairn.ErrCorrupt},
		{"deep arrays", append([]byte{byte(OpDeleteShare)}, bytes.Repeat([]byte{0x91}, 1<<20)...), cairn.ErrCorrupt},
	} {
		if _, _, err := Decode(c.data); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}
}

// FuzzDecode checks that Decode neither panics nor allocates excessively on any input, that decoded
// commands round-trip, and that no decoded command panics the machine or changes rows when it is
// rejected.
func FuzzDecode(f *testing.F) {
	for op := range ops {
		c, n := ops[op](), 0
		fillWithDistinctValues(reflect.ValueOf(c).Elem(), &n)
		data := Encode(Meta{}, c)
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		meta, c, err := Decode(data)
		if err != nil {
			return
		}
		reencoded := Encode(meta, c)
		meta2, c2, err := Decode(reencoded)
		if err != nil || meta2 != meta || !reflect.DeepEqual(c2, c) {
			t.Fatalf("second round trip: %+v %+v, %v", meta2, c2, err)
		}
		m := newSmallMachine(t)
		before := m.View()
		result := m.Apply(before.Index()+1, data)
		if result.Err != nil && m.View().Digest() != before.Digest() {
			t.Fatalf("command was rejected (%v), but the state changed", result.Err)
		}
		checkMachineInvariants(t, m)
	})
}

// newSmallMachine returns a machine with one node, pool, share, snapshot and access rule. Where
// possible, their IDs match the IDs in the fuzz corpus, which come from fillWithDistinctValues.
func newSmallMachine(t rapid.TB) *Machine {
	t.Helper()
	m := New()
	mustApply(t, m, &InitCluster{Cluster: cairn.Cluster{ID: "c1", Name: "lab"}, Admin: cairn.User{Name: "alice", Role: cairn.UserAdmin}})
	mustApply(t, m, &RegisterNode{Node: cairn.Node{ID: "n1", Name: "n1", Address: "n1:1", CommandVersion: 1}})
	mustApply(t, m, &RegisterPools{Node: "n1", Pools: []cairn.Pool{newBigPool("n1", "fast")}})
	mustApply(t, m, newCreateShareCommand("s1", 1<<30))
	mustApply(t, m, &ReportReplica{Node: "n1", Replica: "r-s1", Generation: 1, Epoch: 1, Have: cairn.ReplicaHave{Presence: cairn.Present, Size: 1 << 30}})
	mustApply(t, m, &CreateSnapshot{cairn.Snapshot{ID: "p1", Share: "s1", Name: "p1"}})
	mustApply(t, m, &AllowAccess{Rule: cairn.AccessRule{ID: "a1", Share: "s1", Kind: cairn.AccessIP, Who: "10.0.0.1", Level: cairn.AccessRW}})
	return m
}

func newBigPool(node cairn.NodeID, name string) cairn.Pool {
	return cairn.Pool{
		ID: cairn.MakePoolID(node, name), Node: node, Name: name, Driver: "dir", Total: 1 << 60, OverSubscriptionPercent: 100,
		Capabilities: []cairn.Capability{cairn.CapAdopt, cairn.CapClone, cairn.CapReplicate, cairn.CapResize, cairn.CapRevert, cairn.CapSnapshot},
		Protocols:    []cairn.Protocol{cairn.ProtocolWebDAV},
	}
}

func newCreateShareCommand(name string, size int64) *CreateShare {
	return &CreateShare{
		Share: cairn.Share{
			ID: cairn.ShareID(name), Project: "web", Name: name, Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV,
			Type: cairn.DefaultType, Size: size,
		},
		Replicas: []Placement{{ID: cairn.ReplicaID("r-" + name), Pool: "n1/fast"}},
	}
}

// mustApply applies the command and fails the test if it is rejected.
func mustApply(t rapid.TB, m *Machine, c Command) Result {
	t.Helper()
	result := tryApply(t, m, Meta{At: 1}, c)
	if result.Err != nil {
		t.Fatalf("%T: %v", c, result.Err)
	}
	return result
}

// tryApply applies the command as the next log entry and returns its result.
func tryApply(t rapid.TB, m *Machine, meta Meta, c Command) Result {
	t.Helper()
	data := Encode(meta, c)
	return m.Apply(m.live.index+1, data)
}
