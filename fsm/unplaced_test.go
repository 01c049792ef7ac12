package fsm

import (
	"encoding/json"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

// Release 0.3.0 stored the lines of unplaced-v8.jsonl for requests to Manila and Cinder.
func TestUnplacedDocumentsMigrate(t *testing.T) {
	data, err := os.ReadFile("testdata/unplaced-v8.jsonl")
	if err != nil {
		t.Fatal(err)
	}
	stored := strings.Split(string(data), "\n")
	with := func(fields string) func(*cairn.Document) {
		return func(d *cairn.Document) { d.Data = strings.TrimSuffix(d.Data, "}") + "," + fields + "}" }
	}
	for name, test := range map[string]struct {
		data   string
		edit   func(*cairn.Document)
		format cairn.Format // "" if the document is invalid
	}{
		"share":             {stored[0], func(*cairn.Document) {}, cairn.FormatFiles},
		"volume":            {stored[1], func(d *cairn.Document) { d.Kind = "openstack.unplaced-volume" }, cairn.FormatBlock},
		"adoption":          {stored[2], func(*cairn.Document) {}, cairn.FormatFiles},
		"forged identity":   {stored[0], with(`"id":"s1","project":"other","creator":"root","format":"block"`), cairn.FormatFiles},
		"not JSON":          {"{", func(*cairn.Document) {}, ""},
		"negative size":     {stored[0], with(`"size":-1`), ""},
		"control character": {stored[0], with(`"reason":"\u001b[2J"`), ""},
		"has an owner":      {stored[0], func(d *cairn.Document) { d.Owner = "s1" }, ""},
		"has no project":    {stored[0], func(d *cairn.Document) { d.Project = "" }, ""},
		"ID of a share":     {stored[0], func(d *cairn.Document) { d.ID = "s1" }, ""},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachineWithProjectMember(t)
			node, d := *m.View().Node("n1"), cairn.Document{Kind: "openstack.unplaced-share", ID: "u1", Project: "web", Data: test.data}
			test.edit(&d)
			node.CommandVersion = UnplacedVersion - 1
			mustApply(t, m, &RegisterNode{Node: node})
			mustApply(t, m, &PutDocument{d})
			// The record reads the same before the upgrade, after it, and if an older node returns.
			for step, version := range []uint32{UnplacedVersion - 1, UnplacedVersion, UnplacedVersion - 1} {
				node.CommandVersion = version
				mustApply(t, m, &RegisterNode{Node: node})
				checkMachineInvariants(t, m)
				v, isValid := m.View(), test.format != ""
				u, all := v.UnplacedShare(cairn.ShareID(d.ID)), slices.Collect(v.UnplacedShares(""))
				if isGone := v.Document(d.Kind, d.ID) == nil; isGone != (isValid && step > 0) || (u != nil) != isValid || (len(all) == 1) != isValid {
					t.Fatalf("step %d: record %+v, list %v, document gone: %t", step, u, all, isGone)
				}
				if !isValid {
					continue
				}
				if u.ID != "u1" || u.Project != "web" || u.Creator != "" || u.Format != test.format {
					t.Errorf("step %d: got %+v", step, u)
				}
				expectDocumentFields(t, u, test.data)
			}
		})
	}
}

func expectDocumentFields(t *testing.T, u *UnplacedShare, data string) {
	t.Helper()
	var fields map[string]json.RawMessage
	if err := json.Unmarshal([]byte(data), &fields); err != nil {
		t.Fatal(err)
	}
	for key, want := range fields {
		field := reflect.ValueOf(*u).FieldByNameFunc(func(name string) bool { return strings.EqualFold(name, strings.ReplaceAll(key, "_", "")) })
		if got, err := json.Marshal(field.Interface()); err != nil || string(got) != string(want) && string(want) != "{}" {
			t.Errorf("%s = %s (%v), want %s", key, got, err, want)
		}
	}
}
