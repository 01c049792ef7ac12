package fsm

import (
	"bytes"
	"reflect"
	"testing"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/cairn-storage/cairn"
)

// BenchmarkCodecLibraries compares this package's codec with msgpack/v5 on the same values.
// DESIGN.md has the results.
func BenchmarkCodecLibraries(b *testing.B) {
	b.Run("share", compareLibraries[cairn.Share](true))
	b.Run("replica", compareLibraries[cairn.Replica](true))
	b.Run("command", compareLibraries[CreateShare](false))
}

// compareLibraries returns a benchmark of both codecs on the golden files' value of T. Only rows
// are decoded without copying their strings.
func compareLibraries[T any](isRow bool) func(*testing.B) {
	return func(b *testing.B) {
		var value T
		v, l := reflect.ValueOf(&value).Elem(), layoutOf(reflect.TypeFor[T]())
		fillDistinct(v, new(int))
		data := l.appendEncoded(nil, v)

		var out bytes.Buffer
		encoder := msgpack.NewEncoder(&out)
		encoder.UseArrayEncodedStructs(true)
		encoder.SetSortMapKeys(true)
		encoder.UseCompactInts(true)
		if err := encoder.Encode(&value); err != nil {
			b.Fatal(err)
		}
		padded := bytes.Clone(out.Bytes()) // This includes the trailing zero fields that layout omits.
		measure := func(name string, do func() error) {
			b.Run(name, func(b *testing.B) {
				b.ReportAllocs()
				for b.Loop() {
					if err := do(); err != nil {
						b.Fatal(err)
					}
				}
			})
		}
		measure("encode/msgp", func() error { data = l.appendEncoded(data[:0], v); return nil })
		measure("encode/v5", func() error { out.Reset(); return encoder.Encode(&value) })
		measure("decode/msgp", func() error {
			d := decoder{rest: data, zeroCopy: isRow}
			d.readValue(l, reflect.ValueOf(new(T)).Elem())
			return d.finish()
		})
		measure("decode/v5", func() error { return msgpack.Unmarshal(padded, new(T)) })
	}
}
