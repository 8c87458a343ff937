// Locks with redsync, for the benchmark: acquires and releases so often, and says how long a pair took.
//
//	redsync pairs --nodes URL,URL,.. --resource R --count N
package main

import (
	"encoding/json"
	"flag"
	"log"
	"os"
	"strings"
	"time"

	"github.com/go-redsync/redsync/v4"
	lockpool "github.com/go-redsync/redsync/v4/redis"
	"github.com/go-redsync/redsync/v4/redis/redigo"
	"github.com/gomodule/redigo/redis"
)

func main() {
	words := flag.NewFlagSet("pairs", flag.ExitOnError)
	nodes := words.String("nodes", "", "")
	resource := words.String("resource", "", "")
	count := words.Int("count", 100, "")
	if len(os.Args) < 2 || os.Args[1] != "pairs" || words.Parse(os.Args[2:]) != nil {
		log.Fatal("redsync pairs --nodes URL,URL,.. --resource R --count N")
	}

	var pools []lockpool.Pool
	for _, url := range strings.Split(*nodes, ",") {
		url := url
		dial := func() (redis.Conn, error) { return redis.DialURL(url) }
		pools = append(pools, redigo.NewPool(&redis.Pool{MaxIdle: 4, Dial: dial}))
	}
	mutex := redsync.New(pools...).NewMutex(*resource, redsync.WithExpiry(10*time.Second))
	pair := func() {
		if err := mutex.Lock(); err != nil {
			log.Fatal(err)
		}
		if _, err := mutex.Unlock(); err != nil {
			log.Fatal(err)
		}
	}

	pair() // connects
	began := time.Now()
	for i := 0; i < *count; i++ {
		pair()
	}
	micros := float64(time.Since(began).Nanoseconds()) / 1e3 / float64(*count)
	if err := json.NewEncoder(os.Stdout).Encode(map[string]any{"event": "pairs", "micros": micros}); err != nil {
		log.Fatal(err)
	}
}
