package packed

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/google/uuid"
	"pgregory.net/rapid"
)

const id = "0190f3c2-7e7a-7b3e-9a54-0123456789ab"

func TestPackCompressesUUIDs(t *testing.T) {
	for name, c := range map[string]struct {
		key, value string
		want       int
	}{
		"nothing":           {"", "", 1},
		"text":              {"key", "value", 4 + 1 + 6},
		"an ID":             {id, "", 17 + 1},
		"an ID twice":       {id, id, 17 + 1 + 1},
		"within other text": {"", "a-b/" + id + "-", 1 + 5 + 17 + 2},
		"upper case":        {strings.ToUpper(id), "", 2 + 36 + 1},
	} {
		if got := len(Pack(c.key, []byte(c.value))); got != c.want {
			t.Errorf("%s: %d bytes, want %d", name, got, c.want)
		}
	}
}

// TestUUIDParserMatchesLibrary compares findUUID with the uuid library for every byte value at
// every position.
func TestUUIDParserMatchesLibrary(t *testing.T) {
	for at := range len(id) {
		for b := range 256 {
			text := []byte(id)
			text[at] = byte(b)
			want, err := uuid.ParseBytes(text)
			canonical := err == nil && want.String() == string(text)
			if found, got := findUUID(string(text)); (found == 0) != canonical || canonical && got != want {
				t.Fatalf("%q: found %x at %d", text, got, found)
			}
			checkRoundTrip(t, string(text), text)
		}
	}
}

func checkRoundTrip(t rapid.TB, key string, value []byte) {
	e := Pack(key, value)
	if k, v := e.Unpack([]byte("before")); string(k) != key || !bytes.Equal(v, value) || string(e.AppendKey(nil)) != key {
		t.Fatalf("%q and %q round-trip as %q and %q", key, value, k, v)
	}
}

func FuzzEntry(f *testing.F) {
	f.Add(id+"/"+id[:35], []byte(id[20:]+id+id))
	f.Fuzz(func(t *testing.T, key string, value []byte) { checkRoundTrip(t, key, value) })
}

// modelMap pairs a Map with a Go map of its expected entries.
type modelMap struct {
	*Map
	want map[string]Entry
}

// TestMapMatchesModel applies random changes to a map and its clones, and compares them with Go
// maps. The values fill many pages, and some are larger than a page.
func TestMapMatchesModel(t *testing.T) {
	part := rapid.SampledFrom([]string{"", "\x00", "0", "a", "z", id, id[:20], "0190f3c2-7e7a-7b3e-9a54-0123456789ac", "f190f3c2-7e7a-7b3e-9a54-0123456789ab"})
	keys := rapid.Custom(func(t *rapid.T) string { return part.Draw(t, "first") + part.Draw(t, "second") })
	entry := func(t *rapid.T, key string) Entry {
		return Pack(key, bytes.Repeat([]byte{rapid.Byte().Draw(t, "byte")}, rapid.SampledFrom([]int{0, 50, 200, 70_000}).Draw(t, "length")))
	}
	rapid.Check(t, func(t *rapid.T) {
		all := []modelMap{{New(), make(map[string]Entry)}}
		for _, key := range rapid.SliceOfN(keys, 0, 60).Draw(t, "appended") {
			all[0].want[key] = entry(t, key)
		}
		all[0].Append(all[0].expectedFrom(""))
		for range rapid.IntRange(1, 200).Draw(t, "steps") {
			m, key, next := rapid.SampledFrom(all).Draw(t, "map"), keys.Draw(t, "key"), Entry("")
			if len(all) < 3 && rapid.IntRange(0, 20).Draw(t, "clone") == 7 {
				all = append(all, modelMap{m.Clone(), maps.Clone(m.want)})
			}
			if rapid.Bool().Draw(t, "put") {
				next = entry(t, key)
			}
			if old := m.Replace(key, next); old != m.want[key] {
				t.Fatalf("key %q had %q, want %q", key, old, m.want[key])
			}
			if m.want[key] = next; next == "" {
				delete(m.want, key)
			}
			for _, m := range all {
				m.checkMatchesModel(t, keys.Draw(t, "read"))
			}
		}
	})
}

func (m modelMap) expectedFrom(first string) (entries []Entry) {
	for _, key := range slices.Sorted(maps.Keys(m.want)) {
		if key >= first {
			entries = append(entries, m.want[key])
		}
	}
	return entries
}

func (m modelMap) checkMatchesModel(t *rapid.T, key string) {
	all := m.expectedFrom("")
	before := append([]Entry{""}, all...)[len(all)-len(m.expectedFrom(key))]
	if len(all) == 0 {
		all = []Entry{""}
	}
	switch {
	case m.Before(key) != before:
		t.Fatalf("Before(%q) differs from the model", key)
	case m.Get(key) != m.want[key]:
		t.Fatalf("Get(%q) differs from the model", key)
	case !slices.Equal(slices.Collect(m.From(key)), m.expectedFrom(key)):
		t.Fatalf("From(%q) differs from the model", key)
	case m.Len() != len(m.want) || m.First() != all[0] || m.Last() != all[len(all)-1]:
		t.Fatalf("Len() = %d, want %d, or First or Last differs from the model", m.Len(), len(m.want))
	}
}

// TestPagesAreWellFilled checks the page sizes: larger pages would slow down writes, and smaller
// ones waste memory.
func TestPagesAreWellFilled(t *testing.T) {
	m := New()
	for i := range 5000 {
		key := fmt.Sprint(i * 7919 % 5000)
		m.Replace(key, Pack(key, make([]byte, 100)))
	}
	m.pages.Ascend(func(p page) bool {
		if size := len(p.data); size > smallPage || size < smallPage/3 {
			t.Errorf("page %q has %d bytes", p.from, size)
		}
		return true
	})
}
