// A cache on go-redis.
package main

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"os"
	"strings"
	"time"

	redis "gopkg.in/redis.v5"
)

func connect() *redis.Client {
	var addresses []string
	for _, port := range strings.Split(os.Getenv("APP_PORTS"), ",") {
		addresses = append(addresses, "127.0.0.1:"+port)
	}
	password, service := os.Getenv("APP_PASSWORD"), os.Getenv("APP_SERVICE")
	if os.Getenv("APP_CA") != "" {
		return redis.NewClient(&redis.Options{Addr: addresses[0], Password: password, TLSConfig: &tls.Config{ServerName: "localhost"}})
	}
	if service == "" {
		return redis.NewClient(&redis.Options{Addr: addresses[0], Password: password})
	}
	return redis.NewFailoverClient(&redis.FailoverOptions{MasterName: service, SentinelAddrs: addresses, Password: password})
}

func main() {
	client := connect()
	fmt.Println("ok go-redis 5")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var reply string
		var err error
		if words := strings.Fields(lines.Text()); words[0] == "get" {
			reply, err = client.Get(words[1]).Result()
		} else {
			reply, err = client.Set(words[1], words[2], time.Hour).Result()
		}
		if err == nil || err == redis.Nil {
			fmt.Println("ok", reply)
		} else {
			fmt.Println("error", err)
		}
	}
}
