package dedicated

import (
	"fmt"
	"net"
	"testing"
)

// The reservations stand for servers of several nodes whose Ganeshas have not bound their ports yet.
func TestReservedPortIsNotChosenAgain(t *testing.T) {
	isReserved := make(map[uint16]bool)
	for range 3 {
		port, reservation, err := reservePort()
		if err != nil {
			t.Fatal(err)
		}
		defer reservation.Close()
		if isReserved[port] {
			t.Fatalf("port %d is reserved twice", port)
		}
		isReserved[port] = true
	}
	for port := range isReserved {
		listener, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
		if err != nil {
			t.Fatalf("the server cannot bind its port: %v", err)
		}
		defer listener.Close()
	}
}
