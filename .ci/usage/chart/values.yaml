replicas: 1
image: sampan/hello-http
greeting: Servus
