package client

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// withDefaultTokenAndProject finds fields by name, so it must handle every request type of the API,
// whichever field is set.
func TestDefaultProjectOnEveryRequestType(t *testing.T) {
	checked := 0
	protoregistry.GlobalTypes.RangeMessages(func(typ protoreflect.MessageType) bool {
		if typ.Descriptor().ParentFile().Package() != "cairn.v1" || !strings.HasSuffix(string(typ.Descriptor().Name()), "Request") {
			return true
		}
		if strings.HasSuffix(string(typ.Descriptor().Name()), "ProjectRequest") {
			return true // see TestDefaultProjectIsNeverChangedByAccident
		}
		fields := typ.Descriptor().Fields()
		for i := range fields.Len() {
			field, request := fields.Get(i), typ.New()
			if field.Kind() == protoreflect.StringKind && !field.IsList() {
				request.Set(field, protoreflect.ValueOfString("web"))
			} else {
				request.Set(field, request.NewField(field))
			}
			filled, _ := interceptor{project: "web"}.withDefaultTokenAndProject(request.Interface())
			if project := fields.ByName("project"); project != nil && field.Name() != "id" {
				if checked++; filled.(proto.Message).ProtoReflect().Get(project).String() != "web" {
					t.Errorf("with %s set, the request has no project", field.FullName())
				}
			}
		}
		return true
	})
	if checked == 0 {
		t.Error("no request was checked")
	}
}

func TestDefaultProjectIsNeverChangedByAccident(t *testing.T) {
	for _, request := range []proto.Message{&pb.DeleteProjectRequest{}, &pb.UpdateProjectRequest{}, &pb.SetLimitsRequest{Defaults: true}} {
		filled, _ := interceptor{project: "web"}.withDefaultTokenAndProject(request)
		if got := filled.(interface{ GetProject() string }).GetProject(); got != "" {
			t.Errorf("%T got the project %q", request, got)
		}
	}
}
