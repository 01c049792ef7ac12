package fsm

import (
	"bytes"
	"encoding/hex"
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/vmihailenco/msgpack/v5"
	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

// These types model one struct in three command versions.
type (
	partOld struct{ Name string }
	partNew struct {
		Name string
		Size int64 `since:"3"`
	}
	rowV1 struct {
		Name  string
		Flag  bool
		Parts []partOld
	}
	rowV4 struct {
		Name  string
		Flag  bool
		Parts []partNew
		Zone  string   `since:"3"`
		Words []string `since:"4"`
	}
	rowV5 struct {
		rowV4
		More int64 `since:"5"`
	}
)

func encodeValue[T any](value T) []byte {
	return layoutOf(reflect.TypeFor[T]()).appendEncoded(nil, reflect.ValueOf(value))
}

func decodeValue[T any](data []byte) (value T, err error) {
	d := decoder{rest: data}
	d.readValue(layoutOf(reflect.TypeFor[T]()), reflect.ValueOf(&value).Elem())
	return value, d.finish()
}

// TestEncodingMatchesFirstRelease compares the codec with the library and settings that the first
// release used.
func TestEncodingMatchesFirstRelease(t *testing.T) {
	type everyKind struct {
		Text     cairn.Status
		Long     string
		Flag     *bool
		Name     *string
		Signed   []int64
		Short    int32
		Unsigned []uint64
		Op       Op
		Bytes    []byte
		Words    []string
		IDs      []cairn.ShareID
		Pairs    map[string]string
		Parts    []partOld
	}
	compare := func(t rapid.TB, value everyKind) {
		var want bytes.Buffer
		released := msgpack.NewEncoder(&want)
		released.UseArrayEncodedStructs(true)
		released.SetSortMapKeys(true)
		released.UseCompactInts(true)
		var back everyKind
		if err := errors.Join(released.Encode(value), msgpack.Unmarshal(want.Bytes(), &back)); err != nil {
			t.Fatal(err)
		}
		if got := encodeValue(value); !bytes.Equal(got, want.Bytes()) {
			t.Fatalf("encoded as %x, want %x", got, want.Bytes())
		}
		if got, err := decodeValue[everyKind](want.Bytes()); err != nil || !reflect.DeepEqual(got, back) {
			t.Fatalf("decoded %#v, %v; want %#v", got, err, back)
		}
	}
	compare(t, everyKind{})
	for bit := range 64 { // Test the boundaries at which msgpack changes formats.
		for _, n := range []int64{1<<bit - 1, 1 << bit, 1<<bit + 1} {
			size := 0
			if bit <= 17 { // All greater lengths have the same format.
				size = int(n)
			}
			compare(t, everyKind{
				Signed: []int64{n, -n}, Unsigned: []uint64{uint64(n)}, Long: strings.Repeat("x", size), Bytes: make([]byte, size), Words: make([]string, size),
			})
		}
	}
	rapid.Check(t, func(t *rapid.T) { compare(t, rapid.Make[everyKind]().Draw(t, "value")) })
}

func TestLayoutOmitsTrailingZeroFields(t *testing.T) {
	old := rowV1{"a", true, []partOld{{"x"}, {"y"}}}
	for _, c := range []struct {
		name    string
		value   rowV5
		old     bool   // if true, the value must encode to the same bytes as the rowV1 value
		bytes   string // expected encoding in hex; unused if the field "old" is true
		version uint32
	}{
		{"no new field is used", rowV5{rowV4: rowV4{Name: "a", Flag: true, Parts: []partNew{{"x", 0}, {"y", 0}}}}, true, "", 0},
		{"first new field", rowV5{rowV4: rowV4{Name: "a", Zone: "z"}}, false, "94" + "a161" + "c2" + "c0" + "a17a", 3},
		{"new field after a zero new field", rowV5{rowV4: rowV4{Name: "a", Words: []string{"w"}}}, false, "95" + "a161" + "c2" + "c0" + "a0" + "91a177", 4},
		{"new field in a nested struct", rowV5{rowV4: rowV4{Name: "a", Parts: []partNew{{"x", 0}, {"y", 7}}}}, false, "93" + "a161" + "c2" + "92" + "91a178" + "92a17907", 3},
		{"new field after an embedded struct", rowV5{rowV4{Name: "a"}, 9}, false, "96" + "a161" + "c2" + "c0" + "a0" + "c0" + "09", 5},
	} {
		t.Run(c.name, func(t *testing.T) {
			data := encodeValue(c.value)
			if c.old {
				c.bytes = hex.EncodeToString(encodeValue(old))
			}
			if got := hex.EncodeToString(data); got != c.bytes {
				t.Errorf("encoded as %s, want %s", got, c.bytes)
			}
			if again, err := decodeValue[rowV5](data); err != nil || !reflect.DeepEqual(again, c.value) {
				t.Errorf("decoded %+v, %v", again, err)
			}
			if got := layoutOf(reflect.TypeFor[rowV5]()).requiredVersion(reflect.ValueOf(c.value)); got != c.version {
				t.Errorf("requiredVersion() = %d, want %d", got, c.version)
			}
			if _, err := decodeValue[rowV1](data); c.old != (err == nil) || err != nil && !errors.Is(err, cairn.ErrUpgrade) {
				t.Errorf("decoding as the first version returned %v", err)
			}
		})
	}
	if _, err := decodeValue[rowV5]([]byte{0x92, 0xa0, 0xc2}); !errors.Is(err, cairn.ErrCorrupt) {
		t.Errorf("fewer fields than the first version had: %v", err)
	}
}

// TestLayoutRejectsInsertedField checks that a new field before a released one panics, because it
// would shift the released fields.
func TestLayoutRejectsInsertedField(t *testing.T) {
	defer func() {
		if recover() == nil {
			t.Error("no panic for a released field that follows a newer one")
		}
	}()
	layoutOf(reflect.TypeFor[struct {
		New string `since:"3"`
		Old string
	}]())
}

// TestFieldVersionsAreSupported checks that no command or row has a field newer than
// CurrentVersion.
func TestFieldVersionsAreSupported(t *testing.T) {
	var types []reflect.Type
	for _, construct := range ops {
		types = append(types, reflect.TypeOf(construct()).Elem())
	}
	for _, table := range newView().tables() {
		types = append(types, rowType(table))
	}
	for _, typ := range types {
		for _, f := range layoutOf(typ).fields {
			if f.since > CurrentVersion {
				t.Errorf("%s.%s has the unsupported version %d", typ, typ.FieldByIndex(f.index).Name, f.since)
			}
		}
	}
}
