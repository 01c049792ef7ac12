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
	b.Run("share", newCodecBenchmark[cairn.Share](true))
	b.Run("replica", newCodecBenchmark[cairn.Replica](true))
	b.Run("command", newCodecBenchmark[CreateShare](false))
}

// newCodecBenchmark returns a benchmark of both codecs on the golden files' value of T. Only rows
// are decoded without copying their strings.
func newCodecBenchmark[T any](isRow bool) func(*testing.B) {
	return func(b *testing.B) {
		var value T
		v, l := reflect.ValueOf(&value).Elem(), layoutOf(reflect.TypeFor[T]())
		fillWithDistinctValues(v, new(int))
		data := l.appendEncoded(nil, v)

		var out bytes.Buffer
		encoder := msgpack.NewEncoder(&out)
		encoder.UseArrayEncodedStructs(true)
		encoder.SetSortMapKeys(true)
		encoder.UseCompactInts(true)
		if err := encoder.Encode(&value); err != nil {
			b.Fatal(err)
		}
		// The library's encoding includes the trailing zero fields that this package's codec omits.
		padded := bytes.Clone(out.Bytes())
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
