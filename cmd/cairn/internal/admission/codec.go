package admission

import (
	"fmt"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairn-storage/cairn"
)

// maxFields limits the number of field values in a request of the public API. The size limit alone
// does not bound memory: an empty message takes two bytes on the wire, but hundreds once decoded.
const maxFields = 16384

// newLimitingCodec wraps a gRPC codec. The wrapper rejects public API requests with more than
// maxFields values before decoding them. It also tracks the size of responses that users have not
// read.
func newLimitingCodec(inner encoding.CodecV2) encoding.CodecV2 {
	return codec{inner, make([]byte, 0, 2<<10)}
}

type codec struct {
	encoding.CodecV2
	// empty is the memory behind the zero-length buffer of each sentMarker. It needs spare
	// capacity, because gRPC does not return small buffers to their pool.
	empty []byte
}

// Unmarshal implements encoding.CodecV2.
func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	// Each field takes at least two bytes, so a smaller message cannot exceed maxFields.
	if m, ok := v.(proto.Message); ok && data.Len() > 2*maxFields {
		if message := m.ProtoReflect().Descriptor(); message.ParentFile().Package() == "cairn.v1" {
			if err := checkFieldCount(data.Materialize(), message); err != nil {
				return err
			}
		}
	}
	return c.CodecV2.Unmarshal(data, v)
}

func checkFieldCount(data []byte, message protoreflect.MessageDescriptor) error {
	if countFields(data, message, maxFields) > maxFields {
		return fmt.Errorf("request: has more than %d values; split it: %w", maxFields, cairn.ErrInvalid)
	}
	return nil
}

// countFields counts the fields of an encoded message, including nested ones. It stops above limit,
// and at an encoding error, which the decoder then reports.
func countFields(data []byte, message protoreflect.MessageDescriptor, limit int) (count int) {
	for len(data) > 0 && count <= limit {
		number, kind, size := protowire.ConsumeField(data)
		if size < 0 {
			break
		}
		count++
		if field := message.Fields().ByNumber(number); kind == protowire.BytesType && field != nil && field.Message() != nil {
			_, _, tag := protowire.ConsumeTag(data)
			value, _ := protowire.ConsumeBytes(data[tag:])
			count += countFields(value, field.Message(), limit-count)
		}
		data = data[size:]
	}
	return count
}
