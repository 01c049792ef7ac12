package fsm

import (
	"bytes"
	"reflect"
	"testing"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/cairn-storage/cairn"
)

// BenchmarkLibraries compares this package's codec with msgpack/v5 on the same values. DESIGN.md has the results.
func BenchmarkLibraries(b *testing.B) {
	b.Run("share", compareLibraries[cairn.Share](true))
	b.Run("replica", compareLibraries[cairn.Replica](true))
	b.Run("command", compareLibraries[CreateShare](false))
}

// compareLibraries measures the value of the golden files. Only rows share their strings with the input.
func compareLibraries[T any](isRow bool) func(*testing.B) {
	return func(b *testing.B) {
		var value T
		v, l := reflect.ValueOf(&value).Elem(), layoutOf(reflect.TypeFor[T]())
		fill(v, new(int))
		data := l.append(nil, v)

		var out bytes.Buffer
		encoder := msgpack.NewEncoder(&out)
		encoder.UseArrayEncodedStructs(true)
		encoder.SetSortMapKeys(true)
		encoder.UseCompactInts(true)
		if err := encoder.Encode(&value); err != nil {
			b.Fatal(err)
		}
		padded := bytes.Clone(out.Bytes()) // with the trailing zero fields that layout leaves out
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
		measure("encode/msgp", func() error { data = l.append(data[:0], v); return nil })
		measure("encode/v5", func() error { out.Reset(); return encoder.Encode(&value) })
		measure("decode/msgp", func() error {
			d := decoder{rest: data, shares: isRow}
			d.value(l, reflect.ValueOf(new(T)).Elem())
			return d.end()
		})
		measure("decode/v5", func() error { return msgpack.Unmarshal(padded, new(T)) })
	}
}
