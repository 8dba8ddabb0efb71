# The front: a page, given to browsers by the toolbox.
apiVersion: v1
kind: ConfigMap
metadata:
  name: front
  # In a bundle, the script's placeholders are not variables of the site.
  annotations: {sampan.dev/substitute: disabled}
data:
  index.html: |
    <!doctype html>
    <meta charset="utf-8">
    <meta name="viewport" content="width=device-width">
    <title>Harbour shop</title>
    <style>body { font: 1.1em system-ui; max-width: 30em; margin: 2em auto; padding: 0 1em }</style>
    <h1>Harbour shop</h1>
    <ul id="goods"></ul>
    <h2>Orders</h2>
    <ol id="orders"></ol>
    <script>
      const show = (list, texts) => list.replaceChildren(...texts.map((text) => {
        const item = document.createElement("li");
        item.append(text);
        return item;
      }));
      const orders = async (options) => show(document.querySelector("#orders"), await (await fetch("/api/orders", options)).json());
      fetch("/api/goods/").then((answer) => answer.json()).then((goods) => show(document.querySelector("#goods"), goods.map(({ name, price }) => {
        const button = document.createElement("button");
        button.append(`${name}, ${price}`);
        button.onclick = () => orders({ method: "POST", body: name });
        return button;
      })));
      orders();
    </script>
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: front
spec:
  replicas: 2
  selector:
    matchLabels: {app: front}
  template:
    metadata:
      labels: {app: front}
    spec:
      containers:
        - name: httpd
          image: sampan/toolbox
          command: [httpd, -f, -p, "8080", -h, /www]
          ports: [{name: http, containerPort: 8080}]
          readinessProbe:
            httpGet: {path: /, port: http}
          volumeMounts: [{name: page, mountPath: /www}]
          resources: {requests: {memory: 8Mi}, limits: {memory: 32Mi}}
      volumes:
        - name: page
          configMap: {name: front}
---
apiVersion: v1
kind: Service
metadata:
  name: front
spec:
  selector: {app: front}
  ports: [{port: 80, targetPort: http}]
---
# What there is to buy. Change it and apply the file: the pods have it without a restart.
apiVersion: v1
kind: ConfigMap
metadata:
  name: goods
data:
  index.html: |
    [{"name": "rope", "price": "12"}, {"name": "lantern", "price": "30"}, {"name": "tea", "price": "4"}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: goods
spec:
  selector:
    matchLabels: {app: goods}
  template:
    metadata:
      labels: {app: goods}
    spec:
      containers:
        - name: httpd
          image: sampan/toolbox
          command: [httpd, -f, -p, "8080", -h, /www]
          ports: [{name: http, containerPort: 8080}]
          readinessProbe:
            httpGet: {path: /api/goods/, port: http}
          volumeMounts: [{name: goods, mountPath: /www/api/goods}]
          resources: {requests: {memory: 8Mi}, limits: {memory: 32Mi}}
      volumes:
        - name: goods
          configMap: {name: goods}
---
apiVersion: v1
kind: Service
metadata:
  name: goods
spec:
  selector: {app: goods}
  ports: [{port: 80, targetPort: http}]
---
apiVersion: v1
kind: Service
metadata:
  name: orders
spec:
  selector: {app: orders}
  ports: [{port: 80, targetPort: http}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
spec:
  rules:
    - http:
        paths:
          - path: /api/orders
            pathType: Prefix
            backend: {service: {name: orders, port: {number: 80}}}
          - path: /api/goods
            pathType: Prefix
            backend: {service: {name: goods, port: {number: 80}}}
          - path: /
            pathType: Prefix
            backend: {service: {name: front, port: {number: 80}}}
